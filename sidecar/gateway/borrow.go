package gateway

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/gateway/reach"
	"quorate/sidecar/gateway/reach/reachpb"
	"quorate/sidecar/gateway/routing"
	"quorate/tick"
)

// A region without a database cannot survey it. Beside shards it borrows the map of main's leader, where the schema changes first.

const (
	// borrowedBytesMax bounds the rows of a map.
	borrowedBytesMax = 256 << 20
	// borrowedFor is how long a map counts while main has a leader that does not confirm it.
	borrowedFor = 30 * time.Second
)

// reachOf returns the newest map of a database; nil: there is none.
func (d *database) reachOf() *reach.Map {
	if survey := d.routines.Load(); survey != nil && !d.schema.failed.Load() {
		return survey.Reach()
	}
	return d.borrowed.Load()
}

// lender implements reachpb.MapsServer.
type lender struct {
	reachpb.UnimplementedMapsServer
	gateway *Gateway
}

// Get implements reachpb.MapsServer.
func (l lender) Get(ctx context.Context, r *reachpb.GetRequest) (*reachpb.Map, error) {
	g := l.gateway
	current := g.resurvey(ctx, g.first, surveyedWithin)
	found := g.first.reachOf()
	if !current || found == nil {
		return nil, status.Error(codes.Unavailable, "the database is not surveyed yet")
	}
	if found.Digest() == r.Known {
		return &reachpb.Map{Digest: r.Known}, nil
	}
	return &reachpb.Map{Digest: found.Digest(), Fields: found.Fields()}, nil
}

// awaitBorrower reports whether another region has asked for a map before ctx has ended. Until then a region without ports needs no survey.
func (g *Gateway) awaitBorrower(ctx context.Context) bool {
	select {
	case <-g.first.schema.requests():
		return true
	case <-ctx.Done():
		return false
	}
}

// borrowMaps keeps the borrowed map up to date, until ctx ends.
func (g *Gateway) borrowMaps(ctx context.Context) {
	for confirmed := time.Now(); ctx.Err() == nil; {
		leader, known, moved := g.leaders.Get(routing.MainShard)
		placement := g.leaders.Placement()
		again := tick.After(routinesEvery)
		switch {
		case !placement.Sharded:
			g.first.borrowed.Store(nil)
			again = nil
		case !known, g.borrowMap(ctx, leader) == nil:
			confirmed = time.Now()
		case time.Since(confirmed) > borrowedFor:
			g.first.borrowed.Store(nil)
		}
		select {
		case <-again:
		case <-moved:
		case <-placement.Changed():
		case <-ctx.Done():
		}
	}
}

func (g *Gateway) borrowMap(ctx context.Context, leader routing.Leadership) error {
	conn, err := g.cfg.Peers.Conn(leader.Region)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, borrowedFor)
	defer cancel()
	defer context.AfterFunc(leader.Ctx, cancel)()
	request := &reachpb.GetRequest{}
	if last := g.first.borrowed.Load(); last != nil {
		request.Known = last.Digest()
	}
	lent, err := reachpb.NewMapsClient(conn).Get(ctx, request, grpc.MaxCallRecvMsgSize(borrowedBytesMax))
	if err == nil && lent.Digest != request.Known {
		g.first.borrowed.Store(reach.MapOf(lent.Fields))
	}
	return err
}
