package xidfloor

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/xid"
	"quorate/sidecar/region/xidfloor/xidfloorpb"
	"quorate/sidecar/status/fanout"
)

// Tests lengthen these.
var (
	// reportedWithin is how old a region's last report may be for it to be asked. That is less than a
	// lease, so a failover waits for no answer of the leader that failed.
	reportedWithin = time.Second
	answerWithin   = time.Second
)

const redialAfter = 500 * time.Millisecond

// report is the last one of a region that leads.
type report struct {
	at     time.Time
	floor  uint64
	growth uint64 // since the one before, if that was recent
}

// watchAll raises the floor to those of the other regions until ctx ends. One of an older version has none.
func (k *Keeper) watchAll(ctx context.Context) {
	fanout.Watch(ctx, k.cfg.Others, redialAfter, func(ctx context.Context, region string) {
		if err := k.watchOnce(ctx, region); ctx.Err() == nil {
			k.cfg.Logger.Debug("region does not report its transaction ids", "peer_region", region, "err", err)
		}
	})
}

func (k *Keeper) watchOnce(ctx context.Context, region string) error {
	conn, err := k.cfg.Dial(region)
	if err != nil {
		return err
	}
	stream, err := xidfloorpb.NewTransactionIDsClient(conn).Watch(ctx, &xidfloorpb.WatchRequest{}, grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		k.mu.Lock()
		if k.raise(m.Floor); m.Leads && xid.Possible(m.Floor) {
			now := report{at: time.Now(), floor: m.Floor}
			if was := k.reports[region]; time.Since(was.at) < reportedWithin && m.Floor > was.floor {
				now.growth = m.Floor - was.floor
			}
			k.reports[region] = now
		}
		if k.behind() > farBehind && !k.last.far {
			k.Look() // until a step has seen the gap, this region offers itself as a successor
		}
		k.mu.Unlock()
	}
}

// ask raises the floor to the counter of a region that led a moment ago, and reports whether it did.
func (k *Keeper) ask(ctx context.Context, region string) bool {
	k.mu.Lock()
	alive := time.Since(k.reports[region].at) < reportedWithin
	k.mu.Unlock()
	if !alive {
		return false
	}
	conn, err := k.cfg.Dial(region)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	reply, err := xidfloorpb.NewTransactionIDsClient(conn).Read(ctx, &xidfloorpb.ReadRequest{})
	if err != nil || !xid.Possible(reply.Next) {
		return false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.raise(reply.Next)
	return true
}

// Register has server answer other regions.
func (k *Keeper) Register(server *grpc.Server) {
	xidfloorpb.RegisterTransactionIDsServer(server, &service{keeper: k})
}

type service struct {
	xidfloorpb.UnimplementedTransactionIDsServer
	keeper *Keeper
}

// Watch implements xidfloorpb.TransactionIDsServer.
func (s *service) Watch(_ *xidfloorpb.WatchRequest, stream grpc.ServerStreamingServer[xidfloorpb.Floor]) error {
	k := s.keeper
	for due := true; ; {
		k.mu.Lock()
		floor, last, stepped := k.floor, k.last, k.stepped
		k.mu.Unlock()
		leads := last.leading && last.err == nil
		if due || leads {
			if err := stream.Send(&xidfloorpb.Floor{Floor: floor, Leads: leads}); err != nil {
				return err
			}
		}
		due = leads
		select {
		case <-stepped:
		case <-stream.Context().Done():
			return nil
		}
	}
}

// Read implements xidfloorpb.TransactionIDsServer.
func (s *service) Read(ctx context.Context, _ *xidfloorpb.ReadRequest) (*xidfloorpb.ReadReply, error) {
	k := s.keeper
	next, err := k.await(ctx, 0)
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return &xidfloorpb.ReadReply{Next: max(next, k.floor, k.goal)}, nil
}
