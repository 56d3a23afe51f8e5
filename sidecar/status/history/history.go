package history

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/history/historypb"
	"quorate/tick"
)

const (
	// exchangeEvery is the interval at which a region that missed acts finds out.
	exchangeEvery = 5 * time.Second
	// exchangeWithin bounds an exchange in the background, which may carry all acts.
	exchangeWithin = 30 * time.Second
	// answerWithin bounds how long an operator waits for other regions.
	answerWithin = 700 * time.Millisecond
	// announcedMax bounds the acts that wait to be sent. Further ones are found by the next exchange.
	announcedMax = 64
)

// Config is what a History needs.
type Config struct {
	Cluster, Region, DataDir string
	Others                   func() []string // the other regions
	Conn                     func(region string) (*grpc.ClientConn, error)
	Logger                   *slog.Logger
}

// History is this region's copy of the history.
type History struct {
	cfg       Config
	store     *store
	announced chan announcement
}

// announcement is an act that is new or has changed. spread is closed when a majority of the
// regions has it, or all have been tried.
type announcement struct {
	act    Act
	spread chan struct{}
}

// Open reads the history in data_dir. A file that cannot be read is set aside.
func Open(cfg Config) *History {
	return &History{cfg: cfg, store: openStore(cfg.DataDir, cfg.Region, cfg.Logger), announced: make(chan announcement, announcedMax)}
}

// Newest returns up to limit acts, oldest first; all if limit is 0.
func (h *History) Newest(limit int) []Act { return h.store.newest(limit) }

// Run exchanges acts with the other regions until ctx ends.
func (h *History) Run(ctx context.Context) error {
	var exchanging sync.WaitGroup
	defer exchanging.Wait()
	exchanging.Go(func() {
		for {
			h.store.retry()
			h.exchangeWithAll(ctx, exchangeWithin, nil, func() {})
			if tick.Wait(ctx, exchangeEvery) != nil {
				return
			}
		}
	})
	for {
		select {
		case a := <-h.announced:
			exchanging.Go(func() { h.exchangeWithAll(ctx, answerWithin, []Act{a.act}, func() { close(a.spread) }) })
		case <-ctx.Done():
			return nil
		}
	}
}

// announce has an act sent to the other regions.
func (h *History) announce(act Act) (spread <-chan struct{}) {
	a := announcement{act, make(chan struct{})}
	select {
	case h.announced <- a:
	default:
		close(a.spread)
	}
	return a.spread
}

// exchangeWithAll gives acts to all other regions, takes theirs, and returns those that did not
// answer. It calls spread once: when a majority has answered, or else at the end.
func (h *History) exchangeWithAll(ctx context.Context, within time.Duration, acts []Act, spread func()) (silent []string) {
	others := h.cfg.Others()
	spread = sync.OnceFunc(spread)
	defer spread()
	var told atomic.Int64
	return fanout.Ask(ctx, others, within, func(ctx context.Context, region string) (struct{}, error) {
		err := h.exchange(ctx, region, acts)
		if err == nil {
			if holders := 1 + int(told.Add(1)); 2*holders > len(others)+1 {
				spread()
			}
		}
		return struct{}{}, err
	}).Silent()
}

func (h *History) exchange(ctx context.Context, region string, acts []Act) error {
	conn, err := h.cfg.Conn(region)
	if err != nil {
		return err
	}
	request := &historypb.ExchangeRequest{Cluster: h.cfg.Cluster, Digest: h.store.digest()}
	if len(acts) > 0 {
		request.Acts = encode(acts)
	}
	reply, err := historypb.NewRegionsClient(conn).Exchange(ctx, request)
	if err != nil {
		return err
	}
	return h.take(reply.Acts)
}

func (h *History) take(encoded []byte) error {
	acts, err := Decode(encoded)
	if len(acts) > 0 {
		h.store.merge(acts)
	}
	return err
}

// Register registers the service that other regions use.
func (h *History) Register(server grpc.ServiceRegistrar) {
	historypb.RegisterRegionsServer(server, regionsService{history: h})
}

// RegisterAdmin registers the service that operators use.
func (h *History) RegisterAdmin(server grpc.ServiceRegistrar) {
	historypb.RegisterHistoryServer(server, adminService{history: h})
}

type regionsService struct {
	historypb.UnimplementedRegionsServer
	history *History
}

// Exchange implements historypb.RegionsServer.
func (s regionsService) Exchange(_ context.Context, r *historypb.ExchangeRequest) (*historypb.ExchangeReply, error) {
	h := s.history
	if r.Cluster != h.cfg.Cluster {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %q, not %q", h.cfg.Cluster, r.Cluster)
	}
	if err := h.take(r.Acts); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if bytes.Equal(r.Digest, h.store.digest()) {
		return &historypb.ExchangeReply{}, nil
	}
	return &historypb.ExchangeReply{Acts: encode(h.Newest(0))}, nil
}

type adminService struct {
	historypb.UnimplementedHistoryServer
	history *History
}

// List implements historypb.HistoryServer.
func (s adminService) List(ctx context.Context, r *historypb.ListRequest) (*historypb.ListReply, error) {
	silent := s.history.exchangeWithAll(ctx, answerWithin, nil, func() {})
	return &historypb.ListReply{Acts: encode(s.history.Newest(int(r.Limit))), Silent: silent}, nil
}
