// Package changefeed runs this region's part of the NATS change feed: the embedded server, and a
// publisher for each shard that the region leads. Package replication/feed has the messages.
package changefeed

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/feed"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
)

// Shards are those of this region.
type Shards interface {
	Main() *shard.Shard
	Find(name string) (*shard.Shard, error)
	ForEach(context.Context, *errgroup.Group, func(context.Context, *shard.Shard) error)
}

// Feed is this region's part in the change feed.
type Feed struct {
	cfg       *config.Config
	clusterID uint64
	shards    Shards
	remote    *shardlog.Remote
	log       *slog.Logger
	store     storeProbe
	watch     feed.Watch // of the embedded server

	mu         sync.Mutex // a leaf
	server     serverState
	publishers map[string]*feed.Publisher // by shard
}

// serverState is the state of this region's embedded NATS server.
type serverState struct {
	running  *feed.Server // nil: none runs
	err      error        // why it does not
	owesCopy bool         // none runs, and its store has streams that the other regions are still to get
}

// notCopied says why only this region has the streams, although others should have them too; empty if that is not so.
func (s serverState) notCopied() string {
	switch {
	case s.running != nil:
		return s.running.NotCarried()
	case s.owesCopy:
		return "that waits for this region's NATS server to start"
	}
	return ""
}

// New returns a feed that does not run yet, and registers its metrics.
func New(cfg *config.Config, clusterID uint64, shards Shards, remote *shardlog.Remote, reg prometheus.Registerer) *Feed {
	f := &Feed{cfg: cfg, clusterID: clusterID, shards: shards, remote: remote, log: shards.Main().Logger(), publishers: make(map[string]*feed.Publisher)}
	f.store.try = feed.ProbeStore
	// Other regions get this one's status before Run knows the members.
	f.server.owesCopy = len(cfg.FeedServers()) > 1 && feed.HasOnlyCopy(f.storeDir())
	f.exportMetrics(reg)
	return f
}

func (f *Feed) setServer(state serverState) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.server = state
}

// setStopped notes that no server runs. The cause is nil if one is about to start.
func (f *Feed) setStopped(cause error) {
	own := f.part()
	f.setServer(serverState{err: cause, owesCopy: own.runs && own.clustered && feed.HasOnlyCopy(f.storeDir())})
}

// state returns that of the server, and of each shard's publisher.
func (f *Feed) state() (serverState, map[string]feed.Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	statuses := make(map[string]feed.Status, len(f.publishers))
	for name, p := range f.publishers {
		statuses[name] = p.Status()
	}
	return f.server, statuses
}

// status returns that of a shard's publisher; zero if there is none.
func (f *Feed) status(shard string) feed.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.publishers[shard]; p != nil {
		return p.Status()
	}
	return feed.Status{}
}

// AddToStatus sets the first slot that this region has not published yet; 0 if it does not publish.
func (f *Feed) AddToStatus(shard string, r *admin.RegionStatus) {
	r.FeedNext = paxosgroup.Slot(f.status(shard).Slot)
}

// Consumed is a shardlog.Consumer: it returns the slot up to which a shard's changes were published,
// according to this region or to another.
func (f *Feed) Consumed(shard string) paxosgroup.Slot {
	s, err := f.shards.Find(shard)
	if err != nil {
		return 0
	}
	next := paxosgroup.Slot(f.status(shard).Slot)
	for _, r := range f.cfg.Current().Regions {
		if r.Name != f.cfg.Region {
			next = max(next, s.Peers().Heard(r.Name).FeedNext)
		}
	}
	return next - min(next, 1)
}

// Run runs this region's NATS server, unless an external one is used, and publishes the
// changes of each shard whose group this region leads. The feed reads from the log after
// everything else has, and none of its errors delays a commit.
func (f *Feed) Run(ctx context.Context) error {
	if f.cfg.Feed.ExternalURL == "" {
		var probing sync.WaitGroup
		defer probing.Wait()
		probing.Go(func() { f.store.run(ctx, f.log) })
	}
	f.setStopped(nil)
	for {
		err := whileSame(ctx, f.cfg, f.part, f.runOnce)
		if ctx.Err() != nil {
			return nil
		}
		if f.setStopped(err); err == nil {
			continue
		}
		f.log.Warn("change feed stopped, restarting it", "err", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(2 * time.Second):
		}
	}
}

// part is what a region runs of the feed. Other changes of the regions only change the routes of
// its NATS server.
type part struct {
	runs      bool
	clustered bool // its embedded server is one of several
}

func (f *Feed) part() part {
	isOwn := func(r config.Region) bool { return r.Name == f.cfg.Region }
	if f.cfg.Feed.ExternalURL != "" {
		return part{runs: f.cfg.Own().HasDatabase()}
	}
	servers := f.cfg.FeedServers()
	// A cluster of two needs both, so a server stays alone until the other region runs.
	company := slices.ContainsFunc(servers, func(r config.Region) bool { return !isOwn(r) && f.arrived(r) })
	return part{runs: slices.ContainsFunc(servers, isOwn), clustered: company || len(servers) > 1 && feed.WasClustered(f.storeDir())}
}

func (f *Feed) storeDir() string { return filepath.Join(f.cfg.DataDir, "nats") }

// arrived reports whether a region is more than an invitation, open or withdrawn.
func (f *Feed) arrived(r config.Region) bool {
	if recorded := f.cfg.Record().Region(r.Name); recorded == nil || recorded.Invitation == nil && !recorded.Leaving {
		return true
	}
	return slices.ContainsFunc(f.shards.Main().Group().Status().Membership.All(), func(m paxosgroup.Member) bool { return m.Region == r.Name })
}

// carryStall is the time without progress after which new regions no longer wait for the streams.
const carryStall = time.Minute

// Carrying reports whether streams that a region had alone are on their way to the others.
func (f *Feed) Carrying(ctx context.Context) bool {
	state, statuses := f.state()
	if own := f.part(); !own.runs || !own.clustered || state.err != nil {
		return false
	}
	s := state.running
	if s == nil || !s.Clustered() || s.Carrying(ctx, carryStall) {
		return true
	}
	// A new region's log lacks the first commits of the pause, so they should be published while this one is there.
	return s.Carried(carryStall) && slices.ContainsFunc(slices.Collect(maps.Values(statuses)), func(st feed.Status) bool {
		return !st.Interrupted.IsZero() || st.Lag(time.Now()) > time.Second
	})
}

// replicas returns how many a stream should have. Regions that are leaving count until they have
// left: told to drop replicas, JetStream may keep only theirs.
func (f *Feed) replicas() int {
	if f.cfg.Feed.ExternalURL != "" {
		return externalReplicas(f.cfg.Staying())
	}
	return feed.ReplicasFor(len(f.cfg.FeedServers()))
}

// leaves reports whether a region is being removed from the cluster record.
func (f *Feed) leaves(r config.Region) bool {
	record := f.cfg.Record()
	return record != nil && !record.Stays(r.Name)
}

// Counts reports whether JetStream still counts on the embedded server of a region.
func (f *Feed) Counts(region string) bool {
	server, _ := f.state()
	return server.running != nil && server.running.Votes(f.serverName(region))
}

// whileSame calls run with what of returns. If a change of the regions changes that, it ends run
// and returns nil.
func whileSame[T comparable](ctx context.Context, cfg *config.Config, of func() T, run func(context.Context, T) error) error {
	outdated := errors.New("the regions have changed")
	was := of()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return run(ctx, was) })
	g.Go(func() error {
		for {
			changed := cfg.Changed()
			if of() != was {
				return outdated
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return nil
			}
		}
	})
	if err := g.Wait(); !errors.Is(err, outdated) {
		return err
	}
	return nil
}

func (f *Feed) runOnce(ctx context.Context, own part) error {
	if !own.runs {
		return nil
	}
	cfg := feed.Config{
		Cluster: f.cfg.Cluster, ClusterID: fmt.Sprintf("%016x", f.clusterID), FormerIDs: f.shards.Main().FormerClusterIDs(), ContinuedIDs: f.shards.Main().ContinuedClusterIDs(),
		URL: f.cfg.Feed.ExternalURL, MaxAge: f.cfg.Feed.MaxAge, MaxBytes: int64(f.cfg.Feed.MaxBytes),
	}
	var routes []string
	if cfg.URL == "" {
		server := feed.ServerConfig{
			ServerName: f.serverName(f.cfg.Region), StoreDir: f.storeDir(), ListenAddr: f.cfg.Listen.NATS, Logger: f.log,
			MayConvert: func() error { return f.store.check(ctx) },
		}
		if keeper := f.shards.Main().Peers().Keeper(); keeper != nil {
			server.TLS = tlsAccess(keeper, f.cfg.TLS.AllowPlain)
			f.refuseReplaced(server.TLS.Routes)
		}
		if own.clustered {
			routes = f.routes()
			server.ClusterName, server.ClusterListen, server.Routes = f.cfg.Cluster, f.cfg.Listen.NATSCluster, routes
		}
		if err := f.watch.Prepare(f.storeDir()); err != nil {
			return err
		}
		started, err := feed.StartServer(server)
		if err != nil {
			return err
		}
		defer started.Close()
		cfg.Server = started
	}
	f.setServer(serverState{running: cfg.Server})
	g, ctx := errgroup.WithContext(ctx)
	if cfg.Server != nil {
		g.Go(func() error { return cfg.Server.Carry(ctx) })
		g.Go(func() error { return f.watch.Run(ctx, cfg.Server) })
		g.Go(func() error { return f.removeDepartedServers(ctx, cfg.Server) })
	}
	if routes != nil {
		g.Go(func() error { return f.followRoutes(ctx, cfg.Server, routes) })
	}
	if f.cfg.Own().HasDatabase() {
		f.shards.ForEach(ctx, g, func(ctx context.Context, s *shard.Shard) (err error) {
			for err == nil && ctx.Err() == nil {
				err = whileSame(ctx, f.cfg, f.replicas, func(ctx context.Context, replicas int) error {
					cfg := cfg
					cfg.Replicas = replicas
					return f.publish(ctx, s, cfg)
				})
			}
			return err
		})
	}
	return g.Wait()
}

// routes returns the cluster addresses of the other regions' embedded servers.
func (f *Feed) routes() (routes []string) {
	for _, r := range f.cfg.FeedServers() {
		if r.Name != f.cfg.Region {
			routes = append(routes, r.NATSRoute)
		}
	}
	return routes
}

// followRoutes changes the routes that a server has when regions join, move or leave, until ctx ends.
func (f *Feed) followRoutes(ctx context.Context, server *feed.Server, has []string) error {
	for {
		changed := f.cfg.Changed()
		if want := f.routes(); len(want) > 0 && !slices.Equal(want, has) { // without any it starts again
			if err := server.SetRoutes(want); err != nil {
				return err
			}
			has = want
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// externalReplicas returns the number of replicas of a stream on an external NATS cluster,
// whose size is not known.
func externalReplicas(regions []config.Region) int {
	const usual = 3
	return min(usual, len(slices.DeleteFunc(slices.Clone(regions), func(r config.Region) bool { return !r.HasDatabase() })))
}

// serverName is the name of a region's embedded NATS server.
func (f *Feed) serverName(region string) string { return f.cfg.Cluster + "-" + region }

// departedEvery is the interval between checks for NATS servers of regions that were removed.
const departedEvery = 3 * time.Second

// removeDepartedServers takes the votes of removed regions out of JetStream, while this region
// leads and until ctx ends. A region stays as long as the membership or region.yaml names it.
func (f *Feed) removeDepartedServers(ctx context.Context, server *feed.Server) error {
	tick := time.NewTicker(departedEvery)
	defer tick.Stop()
	departures, logged := feed.Departures{Server: server}, ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		st := f.shards.Main().Group().Status()
		if st.Role != paxosgroup.Leader || st.Membership.Outgoing != nil {
			continue
		}
		var keep, leaving []string
		for _, m := range st.Membership.Members {
			keep = append(keep, f.serverName(m.Region))
		}
		for _, r := range f.cfg.Current().Regions {
			if f.leaves(r) {
				leaving = append(leaving, f.serverName(r.Name))
			} else {
				keep = append(keep, f.serverName(r.Name))
			}
		}
		switch id, err := departures.RemoveOne(ctx, time.Now(), keep, leaving...); {
		case id != "":
			f.log.Info("NATS server of a removed region no longer has a vote", "peer", id)
		case errors.Is(err, feed.ErrEvacuating): // that is a step of each removal
		case err != nil && ctx.Err() == nil && err.Error() != logged:
			logged = err.Error()
			f.log.Warn("cannot update the members of the NATS cluster, retrying", "err", err)
		}
	}
}

// publish publishes the shard's log while this region leads the shard's group, also
// when it is folded: its last changes may be left.
func (f *Feed) publish(ctx context.Context, s *shard.Shard, cfg feed.Config) error {
	cfg.Shard, cfg.Group, cfg.Source, cfg.Logger = s.Name(), uint32(s.GroupID()), newSource(ctx, s, f.remote), s.Logger()
	publisher, err := feed.New(cfg)
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.publishers[s.Name()] = publisher
	f.mu.Unlock()
	for {
		if err := awaitRole(ctx, s.Group(), true); err != nil {
			return nil
		}
		g, gctx := errgroup.WithContext(ctx)
		deposed := errors.New("no longer leading")
		g.Go(func() error { return publisher.Run(gctx) })
		g.Go(func() error {
			if err := awaitRole(gctx, s.Group(), false); err != nil {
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
func awaitRole(ctx context.Context, group *runner.Group, leads bool) error {
	for {
		changed := group.StatusChanged()
		if (group.Status().Role == paxosgroup.Leader) == leads {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// refuseReplaced keeps the server of a replaced machine from taking its successor's name. routes may be nil.
func (f *Feed) refuseReplaced(routes *tls.Config) {
	if routes == nil {
		return
	}
	verify := routes.VerifyConnection
	routes.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		other, err := credentials.IdentityOf(state.PeerCertificates[0])
		if err != nil {
			return err
		}
		return cluster.CheckCertified(f.cfg, other.Region, state.PeerCertificates[0])
	}
}

// tlsAccess admits clients with the role of the feed, which may read it, and
// administrators. NATS has no routes that go both with and without TLS, so that they
// stay without as long as there may be regions that need it.
func tlsAccess(keeper *credentials.Keeper, allowPlain bool) *feed.TLS {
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
