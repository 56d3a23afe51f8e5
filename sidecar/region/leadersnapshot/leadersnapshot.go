// Package leadersnapshot has the leader put its snapshot of transaction ids into the log when a database of any region wants
// one. The SQL in replication/catalog/objects/snapshots.sql says when that is, and what a follower makes of the snapshot.
//
// What is always true:
//
//   - Nothing is asked or sent unless a database has wanted it.
//   - For each database, a region asks or sends at most once in each interval.
//
// A wish can be lost, as at a change of leader. The database repeats it at its next commit, or when a client next asks.
package leadersnapshot

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate/replication/entry"
	"quorate/sidecar/region/leadersnapshot/leadersnapshotpb"
	"quorate/tick"
)

const (
	interval     = 500 * time.Millisecond
	answerWithin = 5 * time.Second
)

// Config says what an Exchange belongs to.
type Config struct {
	Region string
	Leader func() string // the region that leads main; empty: none is known
	Dial   func(region string) (*grpc.ClientConn, error)
	Logger *slog.Logger
}

// Exchange takes the wishes of this region's databases and of other regions.
type Exchange struct {
	cfg    Config
	wishes sync.Map // by entry.Database, a chan struct{} that holds a token while a snapshot is wanted
}

// New returns an Exchange that serves no database yet.
func New(cfg Config) *Exchange { return &Exchange{cfg: cfg} }

// Want takes a wish, and does not wait. It ignores one for a database that is not served.
func (e *Exchange) Want(db entry.Database) {
	if wishes, served := e.wishes.Load(db); served {
		select {
		case wishes.(chan struct{}) <- struct{}{}:
		default:
		}
	}
}

// Serve acts on the wishes for a database until ctx ends. It calls send while this region leads, and otherwise asks the leader.
func (e *Exchange) Serve(ctx context.Context, db entry.Database, send func(context.Context) error) {
	wishes := make(chan struct{}, 1)
	e.wishes.Store(db, wishes)
	defer e.wishes.CompareAndDelete(db, wishes)
	for {
		select {
		case <-wishes:
		case <-ctx.Done():
			return
		}
		var err error
		switch leader := e.cfg.Leader(); leader {
		case "":
		case e.cfg.Region:
			err = send(ctx)
		default:
			err = e.ask(ctx, leader, db)
		}
		if err != nil && ctx.Err() == nil {
			e.cfg.Logger.Debug("cannot get a snapshot of the leader into the log", "database", db, "err", err)
		}
		if tick.Sleep(ctx, interval) != nil {
			return
		}
	}
}

func (e *Exchange) ask(ctx context.Context, leader string, db entry.Database) error {
	conn, err := e.cfg.Dial(leader)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	_, err = leadersnapshotpb.NewSnapshotsClient(conn).Want(ctx, &leadersnapshotpb.WantRequest{Database: uint64(db)})
	return err
}

// Register has server answer other regions.
func (e *Exchange) Register(server *grpc.Server) {
	leadersnapshotpb.RegisterSnapshotsServer(server, &service{exchange: e})
}

type service struct {
	leadersnapshotpb.UnimplementedSnapshotsServer
	exchange *Exchange
}

// Want implements leadersnapshotpb.SnapshotsServer. A region that does not lead passes no wish on, so none can go round in circles.
func (s *service) Want(_ context.Context, request *leadersnapshotpb.WantRequest) (*leadersnapshotpb.WantReply, error) {
	if e := s.exchange; e.cfg.Leader() == e.cfg.Region {
		e.Want(entry.Database(request.Database))
	}
	return &leadersnapshotpb.WantReply{}, nil
}
