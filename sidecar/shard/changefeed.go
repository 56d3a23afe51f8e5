package shard

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/replication/feed"
	"quorate/sidecar/config"
	"quorate/sidecar/credentials"
)

// runFeed runs this region's NATS server, unless an external one is used, and publishes the
// changes of each shard whose group this region leads. The feed reads from the log after
// everything else has, and none of its errors delays a commit.
func (s *Shard) runFeed(ctx context.Context) error {
	if own := s.cfg.Own(); !own.HasDatabase() && !slices.Contains(s.cfg.FeedServers(), own) {
		return nil
	}
	for {
		err := s.feedOnce(ctx)
		if ctx.Err() != nil {
			return nil
		}
		s.set(func() { s.feedServer = feedServer{err: err} })
		s.log.Warn("change feed stopped, restarting it", "err", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(2 * time.Second):
		}
	}
}

func (s *Shard) feedOnce(ctx context.Context) error {
	servers := s.cfg.FeedServers()
	cfg := feed.Config{
		Cluster: s.cfg.Cluster, ClusterID: fmt.Sprintf("%016x", s.clusterID),
		URL: s.cfg.Feed.ExternalURL, MaxAge: s.cfg.Feed.MaxAge, MaxBytes: int64(s.cfg.Feed.MaxBytes),
		Replicas: feed.ReplicasFor(len(servers)),
	}
	if cfg.URL != "" {
		cfg.Replicas = externalReplicas(s.cfg.Regions)
	} else {
		server := feed.ServerConfig{
			ServerName: s.feedServerName(s.cfg.Region), StoreDir: s.cfg.DataDir + "/nats", ListenAddr: s.cfg.Listen.NATS, Logger: s.log,
		}
		if keeper := s.others.Keeper(); keeper != nil {
			server.TLS = feedAccess(keeper, s.cfg.TLS.AllowPlain)
		}
		if len(servers) > 1 {
			server.ClusterName, server.ClusterListen = s.cfg.Cluster, s.cfg.Listen.NATSCluster
			for _, r := range servers {
				if r.Name != s.cfg.Region {
					server.Routes = append(server.Routes, r.NATSRoute)
				}
			}
		}
		started, err := feed.StartServer(server)
		if err != nil {
			return err
		}
		defer started.Close()
		cfg.Server = started
	}
	s.set(func() { s.feedServer = feedServer{running: cfg.Server} })
	g, ctx := errgroup.WithContext(ctx)
	if cfg.Server != nil {
		g.Go(func() error { return s.removeDepartedServers(ctx, cfg.Server) })
	}
	if s.cfg.Own().HasDatabase() {
		s.forEach(ctx, g, func(ctx context.Context, s *Shard) error { return s.publishChanges(ctx, cfg) })
	}
	return g.Wait()
}

// externalReplicas returns the number of replicas of a stream on an external NATS cluster,
// whose size is not known.
func externalReplicas(regions []config.Region) int {
	const usual = 3
	return min(usual, len(slices.DeleteFunc(slices.Clone(regions), func(r config.Region) bool { return !r.HasDatabase() })))
}

// feedServerName is the name of a region's embedded NATS server.
func (s *Shard) feedServerName(region string) string { return s.cfg.Cluster + "-" + region }

// departedEvery is the interval between checks for NATS servers of regions that were removed.
const departedEvery = 3 * time.Second

// removeDepartedServers takes the votes of removed regions out of JetStream, while this region
// leads and until ctx ends. A region stays as long as the membership or region.yaml names it.
func (s *Shard) removeDepartedServers(ctx context.Context, server *feed.Server) error {
	tick := time.NewTicker(departedEvery)
	defer tick.Stop()
	logged := ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		st := s.group.Status()
		if st.Role != paxosgroup.Leader || st.Membership.Outgoing != nil {
			continue
		}
		var keep []string
		for _, m := range st.Membership.Members {
			keep = append(keep, s.feedServerName(m.Region))
		}
		for _, r := range s.cfg.Regions {
			keep = append(keep, s.feedServerName(r.Name))
		}
		switch id, err := server.RemoveDeparted(ctx, keep); {
		case id != "":
			s.log.Info("NATS server of a removed region no longer has a vote", "peer", id)
		case err != nil && ctx.Err() == nil && err.Error() != logged:
			logged = err.Error()
			s.log.Warn("cannot update the members of the NATS cluster, retrying", "err", err)
		}
	}
}

// publishChanges publishes the shard's log while this region leads the shard's group, also
// when it is folded: its last changes may be left.
func (s *Shard) publishChanges(ctx context.Context, cfg feed.Config) error {
	cfg.Shard, cfg.Group, cfg.Source, cfg.Logger = s.name, uint32(s.groupID), feedSource{s}, s.log
	publisher, err := feed.New(cfg)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.publisher = publisher
	s.mu.Unlock()
	for {
		if err := s.awaitRole(ctx, true); err != nil {
			return nil
		}
		g, gctx := errgroup.WithContext(ctx)
		deposed := errors.New("no longer leading")
		g.Go(func() error { return publisher.Run(gctx) })
		g.Go(func() error {
			if err := s.awaitRole(gctx, false); err != nil {
				return nil
			}
			return deposed
		})
		if err := g.Wait(); err != nil && !errors.Is(err, deposed) && !errors.Is(err, context.Canceled) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// awaitRole returns when this region leads the shard's group, or no longer does.
func (s *Shard) awaitRole(ctx context.Context, leads bool) error {
	for {
		changed := s.group.StatusChanged()
		if (s.group.Status().Role == paxosgroup.Leader) == leads {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// feedAccess admits clients with the role of the feed, which may read it, and
// administrators. NATS has no routes that go both with and without TLS, so that they
// stay without as long as there may be regions that need it.
func feedAccess(keeper *credentials.Keeper, allowPlain bool) *feed.TLS {
	access := &feed.TLS{
		Clients: keeper.Server(func(other credentials.Identity) error {
			if other.Role != credentials.RoleFeed && other.Role != credentials.RoleAdmin {
				return fmt.Errorf("%s may not read the change feed: that needs role %s", other, credentials.RoleFeed)
			}
			return nil
		}),
		PlainToo: allowPlain,
		ReadOnly: func(state tls.ConnectionState) bool {
			id, err := credentials.IdentityOf(state.PeerCertificates[0])
			return err != nil || id.Role != credentials.RoleAdmin
		},
	}
	if !allowPlain {
		access.Routes = keeper.Both(credentials.AnyRegion)
	}
	return access
}

// feedSource reads the log for the feed.
type feedSource struct{ s *Shard }

// Read implements feed.Source.
func (f feedSource) Read(ctx context.Context, from uint64) (feed.Batch, error) {
	if base := f.s.group.Status().Base; paxosgroup.Slot(from) <= base {
		return feed.Batch{}, &feed.CutError{Base: uint64(base)}
	}
	for {
		chosen, moved := f.s.group.Chosen()
		if paxosgroup.Slot(from) <= chosen {
			break
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return feed.Batch{}, ctx.Err()
		}
	}
	ds, err := f.s.group.Read(paxosgroup.Slot(from), 1<<20)
	if errors.Is(err, runner.ErrCompacted) {
		return feed.Batch{}, &feed.CutError{Base: uint64(f.s.group.Status().Base)}
	}
	if err != nil {
		return feed.Batch{}, err
	}
	b := feed.Batch{Next: from}
	for _, d := range ds {
		b.Next = uint64(d.Slot) + 1
		if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData {
			continue
		}
		p, err := entry.Decode(d.Entry.Payload)
		if err != nil {
			return feed.Batch{}, fmt.Errorf("slot %d: %w", d.Slot, err)
		}
		item := feed.Item{Slot: uint64(d.Slot), Region: d.Entry.Region, Incarnation: uint64(d.Entry.Incarnation), Payload: p}
		if p.Type != entry.TypePlacement {
			item.Trace = f.s.tracer.Context(f.s.traced(d.Entry.Incarnation, d.Slot, d.Entry.Term, p.Header))
		}
		switch p.Type {
		case entry.TypeTransaction, entry.TypePlacement:
		case entry.TypeCommit:
			item.Fragments = func(yield func([]byte) error) error { return fragments(f.s.group, d, p, yield) }
		default:
			continue
		}
		b.Items = append(b.Items, item)
	}
	return b, nil
}
