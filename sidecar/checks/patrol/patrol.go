package patrol

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/checks/compare"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/checks/doubt"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

const (
	// turnsApart is the time between two turns, and startDelay the time before the first, in which a sidecar that
	// has started catches up, unless it was upgraded. A shorter verify.every replaces both.
	turnsApart = 15 * time.Second
	startDelay = 3 * time.Minute
	// exchangeWithin is how long a region may take to store the State.
	exchangeWithin = 3 * time.Second
	// leadershipEvery is how often a turn looks whether this region still leads.
	leadershipEvery = time.Second
)

// Database is this region's first one.
type Database interface {
	Databases() []catalog.Database // the further ones
	SchemaChanges() uint64
	Computed() *Computed
	RolesNotApplied() string
}

// Shards are those of this region.
type Shards interface {
	Main() *shard.Shard
	Fresh(context.Context) (paxosgroup.Slot, error)
	SetDiffering(regions []string)
}

// Config is what a Patrol needs.
type Config struct {
	Region    *config.Config
	ClusterID uint64
	Shards    Shards
	Database  Database
	Doubt     *doubt.State
	Comparer  *compare.Comparer
	Registry  prometheus.Registerer
	Logger    *slog.Logger
}

// Patrol is one region's part in the comparison.
type Patrol struct {
	cfg   Config
	store *store
	build string // of this sidecar

	telling sync.Mutex // so that the shards are told of the newest State last
}

// New reads the region's copy of the State, and registers the metrics.
func New(cfg Config) *Patrol {
	saved, err := openStore(filepath.Join(cfg.Region.DataDir, stateFile), cfg.ClusterID)
	if err != nil {
		cfg.Logger.Warn("cannot read the state of the comparison, taking that of the other regions", "err", err)
	}
	metrics := promauto.With(cfg.Registry)
	metrics.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_regions_differ", Help: "1: the regions' databases were found to differ; paxosctl doctor says where."}, func() float64 {
		if saved.current().comparison().Differ {
			return 1
		}
		return 0
	})
	metrics.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_regions_equal_timestamp_seconds", Help: "When the last pass began that found all regions equal; 0: none has."}, func() float64 {
		return float64(max(saved.current().EqualAt.Unix(), 0))
	})
	cfg.Shards.SetDiffering(saved.current().differing())
	build := admin.Build()
	return &Patrol{cfg: cfg, store: saved, build: build.Version + " " + build.Commit}
}

// AddToStatus is for shard.Set.AddToStatus.
func (p *Patrol) AddToStatus(_ string, r *admin.RegionStatus) {
	r.Comparison = p.store.current().comparison()
}

// ReportHealth is a health.Source.
func (p *Patrol) ReportHealth(name string, _ time.Time, r *health.Report) {
	if main := p.cfg.Shards.Main(); name == main.Name() {
		p.store.current().report(p.cfg.Region.Region, main.Writable(), r)
	}
}

// Run takes turns whenever this region leads main, until ctx ends.
func (p *Patrol) Run(ctx context.Context) error {
	every := p.cfg.Region.Verify.Every
	wait, apart := startDelay, turnsApart
	if known := p.store.current(); known.Serial > 0 && !slices.Contains(known.Builds, p.build) {
		wait = apart
	}
	if every > 0 {
		wait, apart = min(wait, every), min(apart, every)
	}
	all, budgets := &liveDatabases{patrol: p}, newBudgets()
	var w *walker
	var term paxosgroup.Ballot
	for ; p.rest(ctx, wait) == nil; wait = apart {
		now := p.term()
		if now.IsZero() {
			p.passOnComputed(ctx)
			continue
		}
		a := p.exchange(ctx)
		// A region that was away may bring a newer State.
		if known := p.store.current(); now != term || known.newerThan(&w.state) {
			term, w = now, &walker{self: p.cfg.Region.Region, all: all, every: every, budgets: budgets}
			w.state, _ = decodeState(known.encode()) // a copy of its own
			w.state.Epoch++
		}
		if tables := p.cfg.Database.Computed().take(); tables != nil { // saved before the turn, which may be this leader's last
			w.state.Computed = withTables(w.state.Computed, inDatabases(tables, all.Further()))
			w.state.Serial++
			p.keep(w.state.encode())
			a = p.exchange(ctx)
		}
		before := w.state.encode()
		led := p.whileLeading(ctx, term, func(ctx context.Context) { w.turn(ctx, a) })
		all.endTurn()
		if !led {
			term = paxosgroup.Ballot{}
		} else if !bytes.Equal(before, w.state.encode()) {
			w.state.Serial++
			p.logChanges(p.store.current(), &w.state)
			p.keep(w.state.encode())
			p.exchange(ctx)
		}
	}
	return nil
}

// rest returns after some time, or as soon as there are new computed tables.
func (p *Patrol) rest(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-p.cfg.Database.Computed().arrivals():
	case <-ctx.Done():
	}
	return ctx.Err()
}

// term returns the term in which this region takes the writes of main; zero if it does not.
func (p *Patrol) term() paxosgroup.Ballot {
	if now := p.cfg.Shards.Main().Snapshot(); now.Writable {
		return now.Proposing
	}
	return paxosgroup.Ballot{}
}

// whileLeading runs f, and cancels it when a term ends. It reports whether the term has lasted.
func (p *Patrol) whileLeading(ctx context.Context, term paxosgroup.Ballot, f func(context.Context)) bool {
	running, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		for tick.Sleep(running, leadershipEvery) == nil && p.term() == term {
		}
	})
	f(running)
	cancel()
	watching.Wait()
	return ctx.Err() == nil && p.term() == term
}

func (p *Patrol) keep(state []byte) {
	if err := p.store.offer(state); err != nil {
		p.cfg.Logger.Warn("cannot save the state of the comparison", "err", err)
	}
	p.telling.Lock()
	defer p.telling.Unlock()
	p.cfg.Shards.SetDiffering(p.store.current().differing())
}

// exchange sends the State to all other regions, witnesses too, and keeps the newest that any has.
func (p *Patrol) exchange(ctx context.Context) attendance {
	request := &verifypb.ExchangeRequest{ClusterId: p.cfg.ClusterID, State: p.store.current().encode()}
	others := map[string]config.Region{}
	for _, region := range p.cfg.Region.Current().Regions {
		if region.Name != p.cfg.Region.Region {
			others[region.Name] = region
		}
	}
	answers := fanout.Ask(ctx, slices.Collect(maps.Keys(others)), exchangeWithin, func(ctx context.Context, region string) (*verifypb.ExchangeReply, error) {
		return p.exchangeWith(ctx, others[region], request)
	})
	a := attendance{roles: map[string]string{}, absent: map[string]error{}, builds: []string{p.build}}
	for _, answer := range answers.All {
		switch {
		case !others[answer.Region].HasDatabase():
		case answer.Err != nil:
			a.absent[answer.Region] = answer.Err
		default:
			a.roles[answer.Region], a.builds = answer.Value.Roles, append(a.builds, answer.Value.Build)
		}
	}
	a.builds = slices.Compact(slices.Sorted(slices.Values(a.builds)))
	return a
}

// exchangeWith returns an error also for a region whose database could not answer now, so that it does not keep the
// others from being compared.
func (p *Patrol) exchangeWith(ctx context.Context, region config.Region, request *verifypb.ExchangeRequest) (*verifypb.ExchangeReply, error) {
	peers := p.cfg.Shards.Main().Peers()
	conn, err := peers.Conn(region.Name)
	if err != nil {
		return nil, err
	}
	reply, err := verifypb.NewPatrolClient(conn).Exchange(ctx, request)
	if err != nil {
		return nil, plainly(err)
	}
	p.keep(reply.State)
	switch r := peers.Ask(ctx, region.Name, p.cfg.ClusterID); {
	case !r.Reachable:
		return nil, errors.New("it does not answer")
	case r.State != admin.StateFollowing:
		return nil, errors.New("its database is " + r.State)
	case r.Lag > freshWithin:
		return nil, errors.New("its replay is behind, or stopped")
	}
	return reply, nil
}

func (p *Patrol) logChanges(was, is *State) {
	for _, f := range is.Findings {
		switch before := was.finding(f.subject()); {
		case before != nil && before.String() == f.String() && before.Unproven == f.Unproven:
		case f.Unproven == "":
			p.cfg.Logger.Error("the regions differ", "what", f.String())
		default:
			p.cfg.Logger.Warn("the regions may differ", "what", f.String(), "unproven", f.Unproven)
		}
	}
	for _, f := range was.Findings {
		if is.finding(f.subject()) == nil {
			p.cfg.Logger.Info("a difference between the regions is no longer found", "what", f.String())
		}
	}
	if is.EqualAt.After(was.EqualAt) {
		p.cfg.Logger.Info("a pass has found all regions equal", "began", is.EqualAt)
	}
}
