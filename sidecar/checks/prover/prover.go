package prover

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
	"quorate/tick"
)

// Shards are those of this region.
type Shards interface {
	Main() *shard.Shard
	AllUnlocked() []*shard.Shard
	OwnHandicaps() succession.Handicaps
	AddToStatus(annotate func(shard string, r *admin.RegionStatus))
}

// Config is what a Prover needs.
type Config struct {
	Region     *config.Config // of this region
	ClusterID  uint64
	Shards     Shards
	Health     *health.Board
	Pipeline   func() Pipeline // it may block
	LogFlushed func() uint64   // grows with each flush of main's log
	Registry   prometheus.Registerer
	Logger     *slog.Logger
}

// Prover is that of one region.
type Prover struct {
	cfg    Config
	limits liveness.Limits

	connected atomic.Bool // see Pipeline.Connected
	writing   atomic.Bool // the server was asked to write in its tablespaces, and has not answered

	// Each holds a token when its goroutine has something to do.
	look, login, secondLogin, flush, touch, tell, compare chan struct{}

	mu       sync.Mutex // a leaf, never held over I/O
	monitor  *liveness.Monitor
	evidence [liveness.Proofs]liveness.Evidence // since the last observation
	contest  contest
}

// New returns a Prover, and adds its part to the region's status and metrics.
func New(c Config) *Prover {
	p := &Prover{cfg: c, limits: liveness.LimitsOf(c.Region.StallTimeout)}
	p.monitor = liveness.New(p.limits)
	for _, token := range []*chan struct{}{&p.look, &p.login, &p.secondLogin, &p.flush, &p.touch, &p.tell, &p.compare} {
		*token = make(chan struct{}, 1)
	}
	c.Shards.AddToStatus(func(_ string, r *admin.RegionStatus) { r.Liveness = p.state() })
	c.Health.AddSource(p.reportHealth)
	p.exportMetrics()
	return p
}

// Run proves and decides until ctx ends. db is nil in a region without a database.
func (p *Prover) Run(ctx context.Context, db *pgserver.Server) error {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	start := func(token <-chan struct{}, do func()) { attempts.Go(func() { each(ctx, token, do) }) }
	start(p.touch, (&disks{prover: p}).prove)
	wake(p.touch) // data_dir gets its reserve at once
	start(p.tell, (&teller{prover: p}).logChanges)
	if db != nil {
		start(p.compare, func() { p.compareLinks(ctx) })
		start(p.look, (&watcher{prover: p, activity: db.NewActivity()}).look)
		// The process of one attempt may be the only one that hangs, so a second attempt begins when the first is late.
		start(p.login, func() { p.proveLogin(ctx, db) })
		start(p.secondLogin, func() { p.proveLogin(ctx, db) })
		attempts.Go(func() { p.proveTablespaces(ctx, db) })
	}
	abstains := false
	for last := time.Now(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(p.limits.Tick):
		}
		now, leads := time.Now(), p.leads()
		if leads {
			p.observeLinks(now)
		}
		p.observe(now.Sub(last), leads)
		last = now
		why, successor := p.decide(ctx, leads)
		if why != "" || abstains {
			abstains = why != ""
			p.giveWay(why, successor)
		}
	}
}

// each calls do for each token, until ctx ends.
func each(ctx context.Context, token <-chan struct{}, do func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-token:
			do()
		}
	}
}

func wake(token chan<- struct{}) {
	select {
	case token <- struct{}{}:
	default:
	}
}

// Note adds evidence about a proof.
func (p *Prover) Note(proof liveness.Proof, e liveness.Evidence) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.evidence[proof] = max(p.evidence[proof], e)
}

// olderThan reports whether a proof has reached an age, and has not passed since.
func (p *Prover) olderThan(proof liveness.Proof, age time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.monitor.Age(proof) >= age && p.evidence[proof] < liveness.Passed
}

func (p *Prover) due(proof liveness.Proof) bool { return p.olderThan(proof, p.limits.Interval) }

func (p *Prover) state() liveness.State {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.monitor.State()
}

func (p *Prover) leads() bool {
	return slices.ContainsFunc(p.cfg.Shards.AllUnlocked(), func(s *shard.Shard) bool { return s.Group().Status().Role == paxosgroup.Leader })
}

// observe passes the evidence to the monitor, and starts the attempts that are due.
func (p *Prover) observe(elapsed time.Duration, leads bool) {
	// A leader that has lost its sessions keeps the lead while it connects again, so it owes its proofs meanwhile.
	if !p.connected.Load() && (!leads || p.cfg.Shards.Main().Alone()) {
		for _, proof := range []liveness.Proof{liveness.Login, liveness.Flush, liveness.Confirmation} {
			p.Note(proof, liveness.Needless)
		}
	}
	if !p.writing.Load() {
		p.Note(liveness.Tablespaces, liveness.Needless)
	}
	p.mu.Lock()
	before := p.monitor.State()
	p.monitor.Observe(elapsed, p.evidence)
	clear(p.evidence[:])
	changed := before.Stalled() != p.monitor.State().Stalled()
	p.mu.Unlock()
	if changed {
		wake(p.tell)
	}
	wake(p.look)
	if p.due(liveness.LogDisk) {
		wake(p.touch)
	}
	if p.olderThan(liveness.Login, p.limits.Late) {
		wake(p.secondLogin)
	}
}

// decide returns why the region should neither lead nor be elected, and which replica should instead. Without a reason it may.
func (p *Prover) decide(ctx context.Context, leads bool) (why paxosgroup.Reason, successor paxosgroup.ReplicaID) {
	if !p.state().Stalled() {
		return "", 0
	}
	// The regions are asked, because their usual answers come with the SQL views, which a stalled server holds up.
	others, own := p.cfg.Shards.Main().Transfers().AskVoters(ctx), p.cfg.Shards.OwnHandicaps()
	p.mu.Lock()
	defer p.mu.Unlock()
	successors := p.successors(own, others)
	states := make([]liveness.State, len(successors))
	for i, r := range successors {
		if states[i] = liveness.Steady; r.Handicaps&succession.Resting != 0 {
			states[i] = liveness.Resting
		}
	}
	chosen, givesWay := p.monitor.Decide(leads, states)
	if !givesWay {
		return "", 0
	}
	return paxosgroup.Reason(p.symptom(p.overdue()[0])), successors[chosen].ID
}

// successors returns the regions to which this one may give way for a stall. A region whose links are no better counts as slow,
// so that it still rules out one that differs. The caller holds mu.
func (p *Prover) successors(own succession.Handicaps, others []succession.Region) []succession.Region {
	for i, r := range others {
		others[i].Handicaps |= succession.Slow.If(p.slower(r.Name))
	}
	return succession.Decide(succession.Stall, own, others).Successors
}

// giveWay keeps the region from leading any shard, or with an empty reason lets it be elected again.
func (p *Prover) giveWay(why paxosgroup.Reason, successor paxosgroup.ReplicaID) {
	for _, s := range p.cfg.Shards.AllUnlocked() {
		s.Group().SetStalled(why != "")
		if why != "" {
			s.Group().ResignTo(successor, why)
		}
	}
}

// proveLogin makes one attempt. After a failure it pauses, because the server logs each refusal.
func (p *Prover) proveLogin(ctx context.Context, db *pgserver.Server) {
	if !p.due(liveness.Login) {
		return
	}
	attempt, cancel := context.WithTimeout(ctx, p.limits.Hopeless)
	defer cancel()
	err := db.ProveLogin(attempt)
	if err == nil {
		p.Note(liveness.Login, liveness.Passed)
		return
	}
	p.cfg.Logger.Debug("cannot log in to PostgreSQL, retrying", "err", err)
	select {
	case <-ctx.Done():
	case <-time.After(p.limits.Interval):
	}
}

// ProveFlushes calls commit whenever the server has flushed no WAL for a while, until ctx ends or commit returns
// an error. commit reports whether the server has flushed a commit.
func (p *Prover) ProveFlushes(ctx context.Context, commit func(context.Context) (flushed bool, err error)) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.flush:
		}
		if !p.due(liveness.Flush) {
			continue
		}
		flushed, err := commit(ctx)
		if err != nil {
			return err
		}
		if flushed {
			p.Note(liveness.Flush, liveness.Passed)
		}
	}
}
