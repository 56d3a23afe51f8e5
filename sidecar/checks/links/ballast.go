package links

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/checks/links/linkspb"
	"quorate/sidecar/status/fanout"
)

const (
	// tryFor lets a new connection reach its full rate on a long route.
	tryFor      = 3 * time.Second
	tryBytesMin = 512 << 10
	tryBytesMax = uint64(ballastMargin * betterBy * trickle * (tryFor / time.Second))

	// The ballast goes in parts, so that it needs little memory. Those on their way fill any link that can win a contest.
	partBytes     = 1 << 20
	partsOnTheWay = 4
)

// Peers are the other regions.
type Peers interface {
	Conn(region string) (*grpc.ClientConn, error)
	// BallastConn returns a new connection that is cut when ctx ends.
	BallastConn(ctx context.Context, region string) (*grpc.ClientConn, error)
	// Delivered counts the bytes that have arrived in a region, on all connections.
	Delivered(region string) uint64
}

// try sends ballast to some regions at once. It counts all bytes that arrive meanwhile, because a leader's ballast shares
// the links with its entries.
func try(ctx context.Context, peers Peers, r *linkspb.TryRequest) *linkspb.TryReply {
	reply := &linkspb.TryReply{Delivered: map[string]uint64{}}
	targets := slices.Compact(slices.Sorted(slices.Values(r.Targets)))
	for _, sent := range fanout.Ask(ctx, targets, tryFor, func(ctx context.Context, region string) (uint64, error) {
		before := peers.Delivered(region)
		err := sendBallast(ctx, peers, region, min(r.Bytes, tryBytesMax))
		if err != nil {
			<-ctx.Done() // so that every region which is slow is measured for the same time
		}
		return max(peers.Delivered(region), before) - before, err // the count restarts at zero if the region has moved
	}).All {
		if reply.Delivered[sent.Region] = sent.Value; sent.Err == nil {
			reply.Reached = append(reply.Reached, sent.Region)
		}
	}
	return reply
}

// sendBallast uses a new connection, because an old one may still be slowed by congestion that has passed.
func sendBallast(ctx context.Context, peers Peers, region string, bytes uint64) error {
	conn, err := peers.BallastConn(ctx, region)
	if err != nil {
		return err
	}
	defer conn.Close()
	zeros := make([]byte, partBytes) // these connections are not compressed
	var sending errgroup.Group
	sending.SetLimit(partsOnTheWay)
	for sent := uint64(0); sent < bytes; sent += partBytes {
		sending.Go(func() error {
			_, err := linkspb.NewLinksClient(conn).Absorb(ctx, &linkspb.Ballast{Bytes: zeros[:min(partBytes, bytes-sent)]}, grpc.WaitForReady(true))
			return err
		})
	}
	return sending.Wait()
}

// Register lets leaders have this region try its links.
func Register(server grpc.ServiceRegistrar, peers Peers) {
	linkspb.RegisterLinksServer(server, &service{peers: peers})
}

type service struct {
	linkspb.UnimplementedLinksServer
	peers  Peers
	trying sync.Mutex
}

// Try implements linkspb.LinksServer.
func (s *service) Try(ctx context.Context, r *linkspb.TryRequest) (*linkspb.TryReply, error) {
	if !s.trying.TryLock() {
		return nil, status.Error(codes.ResourceExhausted, "this region is trying its links already")
	}
	defer s.trying.Unlock()
	return try(ctx, s.peers, r), nil
}

// Absorb implements linkspb.LinksServer.
func (*service) Absorb(context.Context, *linkspb.Ballast) (*linkspb.Absorbed, error) {
	return &linkspb.Absorbed{}, nil
}
