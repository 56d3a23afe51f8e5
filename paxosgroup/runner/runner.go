package runner

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/tick"
)

// Errors that callers compare.
var (
	ErrStopped   = errors.New("runner has stopped")
	ErrCompacted = errors.New("slot is at or below the base of the log")
)

// NotLeaderError: the replica that received a proposal does not lead. It is a
// paxosgroup.ErrNotLeader.
type NotLeaderError struct {
	Leader paxosgroup.ReplicaID // as far as known; 0 if not
	Ballot paxosgroup.Ballot    // the highest seen
}

func (e *NotLeaderError) Error() string {
	if e.Leader == 0 {
		return "not the leader, and no leader is known"
	}
	return fmt.Sprintf("not the leader: replica %d is (ballot %v)", e.Leader, e.Ballot)
}

func (e *NotLeaderError) Unwrap() error { return paxosgroup.ErrNotLeader }

// BatchBuckets is the number of batch sizes that Stats distinguishes.
const BatchBuckets = 12

// Stats counts events since New.
type Stats struct {
	Dropped     uint64               // messages that arrived while the inbox was full
	Unknown     uint64               // messages for unknown groups
	Refused     uint64               // messages that a core rejected
	Batches     uint64               // sets of records written to the log that needed a flush
	Delivered   uint64               // entries
	BatchSizes  [BatchBuckets]uint64 // of sets of records that accept entries: bucket i counts those of at most 1<<i entries, the last also larger ones
	Accepted    uint64               // entries in them
	Unstored    uint64               // messages not accepted because the log was full or too slow, or the group had failed
	MissedTimes uint64               // the wall clock was found ahead of the boot clock
	SetBack     uint64               // the wall clock was found to have been set back
}

// Runner drives groups. Its methods may be called from any goroutine.
//
// A goroutine that brings work (a transport with messages, the log with what it has
// flushed, a proposer) puts it in a queue. If no other goroutine holds the engine, it
// does the work itself. Otherwise the holder does it, and hands the engine to Run's
// goroutine if there is more than one round of work. So a message that meets an idle
// runner is answered on the goroutine that brought it, and under load work gathers into
// rounds. (Hendler, Incze, Shavit and Tzafrir, "Flat combining", SPAA 2010.)
type Runner struct {
	cfg   Config
	wake  chan struct{} // holds a token when Run's goroutine has something to do
	timer *time.Timer

	groups    atomic.Pointer[map[paxosgroup.GroupID]*Group]
	proposals sync.Pool // of answered ones; not global, because a channel cannot leave a bubble of testing/synctest

	mu       sync.Mutex
	released sync.Cond // busy has become false
	queue    queue
	busy     bool // a goroutine holds the engine
	handed   bool // Run's goroutine should take the engine, and has not noticed yet
	resting  bool // when the engine was released, nothing was being written to the log
	stopped  bool
	failure  error // of the log
	stats    Stats // as of the last release of the engine
	dropped  uint64

	// Belongs to the holder of the engine.
	engine  *Engine
	spare   queue
	now     paxosgroup.Instant
	stepped time.Time // wall clock at the beginning of the current step
	stale   []*Group  // groups whose Status must be published again
	armed   paxosgroup.Instant
}

// queue is the work waiting for the engine.
type queue struct {
	inbox Inbox
	done  []done
	calls []call
	due   bool // a deadline has come
}

func (q *queue) empty() bool {
	return len(q.inbox.Messages) == 0 && len(q.done) == 0 && len(q.calls) == 0 && !q.due
}

// call is something to do while holding the engine: a proposal, or do.
type call struct {
	group    *EngineGroup
	proposal *Proposal
	do       func(now paxosgroup.Instant)
	fail     func(error) // called instead of do once the runner has stopped
}

func (c call) reject(err error) {
	if c.proposal != nil {
		c.proposal.reject(err)
		return
	}
	c.fail(err)
}

// New restores the cores. Nothing runs before Run is called.
func New(cfg Config) (*Runner, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	for cfg.Life == 0 {
		cfg.Life = drawLife()
	}
	r := &Runner{cfg: cfg, wake: make(chan struct{}, 1), timer: time.NewTimer(time.Hour), armed: never}
	r.timer.Stop()
	r.released.L = &r.mu
	r.busy, r.queue.due = true, true // until Run is called
	groups := make(map[paxosgroup.GroupID]*Group)
	r.groups.Store(&groups)

	ecfg := cfg
	ecfg.Groups = nil
	if cfg.Accepted != nil {
		ecfg.Log = tracedLog{cfg.Log, r}
	}
	var err error
	r.engine, err = newEngine(&Engine{
		cfg:     ecfg,
		tickAt:  cfg.Clock().Add(tick.Until(tick.Idle)),
		durable: r.durable,
		settled: func(g *EngineGroup) { g.shell.publish(r.now) },
		moved:   func(g *EngineGroup) { g.shell.moved() },
	}, cfg.Clock())
	if err != nil {
		return nil, err
	}
	r.engine.place(cfg.Groups)
	for _, gc := range cfg.Groups {
		if groups[gc.Core.Group] != nil {
			return nil, fmt.Errorf("runner: group %d is configured twice", gc.Core.Group)
		}
		g, err := r.newGroup(gc)
		if err != nil {
			return nil, err
		}
		if err := r.engine.admit(g.engine); err != nil {
			return nil, err
		}
		groups[g.id] = g
	}
	return r, nil
}

// newGroup restores a group. The engine still has to admit it.
func (r *Runner) newGroup(gc GroupConfig) (*Group, error) {
	now := r.cfg.Clock()
	g := &Group{runner: r, id: gc.Core.Group}
	eg, err := r.engine.newGroup(now, gc, &g.mu)
	if err != nil {
		return nil, err
	}
	eg.shell = g
	g.engine = eg
	g.publish(now)
	return g, nil
}

// Group returns a group, or nil if it does not exist here.
func (r *Runner) Group(id paxosgroup.GroupID) *Group { return (*r.groups.Load())[id] }

// AddGroup starts to drive one more group, restored from what the log held when it was
// opened. It needs Run, and otherwise waits until ctx ends.
func (r *Runner) AddGroup(ctx context.Context, gc GroupConfig) (*Group, error) {
	if r.Group(gc.Core.Group) != nil {
		return nil, fmt.Errorf("runner: group %d is here already", gc.Core.Group)
	}
	g, err := r.newGroup(gc)
	if err != nil {
		return nil, err
	}
	err = r.ask(ctx, func(paxosgroup.Instant) error {
		if err := r.engine.admit(g.engine); err != nil {
			return err
		}
		groups := maps.Clone(*r.groups.Load())
		groups[g.id] = g
		r.groups.Store(&groups)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return g, nil
}

// Deliver accepts messages from a peer. It does not block, but may process them itself.
func (r *Runner) Deliver(_ paxosgroup.ReplicaID, batch []peer.GroupMessage) {
	weight := 0
	for i := range batch {
		weight += batch[i].Weight()
	}
	r.mu.Lock()
	if r.stopped || !r.queue.inbox.Put(batch, weight, r.cfg.InboxBytesMax) {
		r.dropped += uint64(len(batch))
		r.mu.Unlock()
		return
	}
	r.left(true)
}

// propose queues proposals. A proposer does the work himself if nothing is on
// its way to the disk. Else it is done when the log has called back, after gatherTime or
// when there are gatherMax: those that come meanwhile are done together.
func (r *Runner) propose(calls ...call) {
	r.mu.Lock()
	if !r.stopped && !r.busy && !r.resting && len(r.queue.calls)+len(calls) < gatherMax {
		if len(r.queue.calls) == 0 {
			r.arm(r.cfg.Clock(), gatherTime)
		}
		r.queue.calls = append(r.queue.calls, calls...)
		r.mu.Unlock()
		return
	}
	r.submit(true, calls...)
}

// submit queues calls. Called with mu held, which it releases.
func (r *Runner) submit(inline bool, calls ...call) {
	if r.stopped {
		err := r.stopError()
		r.mu.Unlock()
		for i := range calls {
			calls[i].reject(err)
		}
		return
	}
	r.queue.calls = append(r.queue.calls, calls...)
	r.left(inline)
}

// left makes sure that the queue is processed: by the caller, if no goroutine holds the
// engine and inline is true. Called with mu held, which it releases.
func (r *Runner) left(inline bool) {
	if r.busy {
		r.mu.Unlock() // the holder looks once more before he lets go
		return
	}
	r.busy = true
	if inline {
		r.mu.Unlock()
		r.work(1)
		return
	}
	r.hand()
}

// hand gives the engine to Run's goroutine. Called by the holder of the engine with mu
// held, which it releases.
func (r *Runner) hand() {
	r.handed = true
	r.mu.Unlock()
	r.signal()
}

func (r *Runner) signal() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// ask runs something while holding the engine, and waits for its result.
func (r *Runner) ask(ctx context.Context, do func(now paxosgroup.Instant) error) error {
	answer := make(chan error, 1)
	r.mu.Lock()
	r.submit(false, call{
		do:   func(now paxosgroup.Instant) { answer <- do(now) },
		fail: func(err error) { answer <- err },
	})
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// tell queues something to run while holding the engine, in order with other requests.
func (r *Runner) tell(do func(now paxosgroup.Instant)) {
	r.mu.Lock()
	r.submit(false, call{do: do, fail: func(error) {}})
}

// durable receives the result of an Append, on the log's goroutine. That goroutine
// continues with the work only if the log has nothing else to do.
func (r *Runner) durable(d done) {
	r.mu.Lock()
	if r.stopped {
		r.mu.Unlock()
		return
	}
	r.queue.done = append(r.queue.done, d)
	r.left(r.engine.withLog.Load() == int64(len(r.queue.done)))
}

// stopError returns why the runner has stopped. Called with mu held.
func (r *Runner) stopError() error {
	if r.failure != nil {
		return fmt.Errorf("%w: %w", ErrStopped, r.failure)
	}
	return ErrStopped
}

// Stats returns the counters.
func (r *Runner) Stats() Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.stats
	s.Dropped = r.dropped
	return s
}

// Run drives the groups until ctx ends or the log fails, and returns that error. If the
// log has several parts, it continues until those of all groups have failed. It may be
// called once. After it returns, no goroutine holds the engine.
func (r *Runner) Run(ctx context.Context) error {
	defer r.stop()
	r.mu.Lock()
	r.hand() // New has kept the engine
	for {
		due := false
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.timer.C:
			due = true
		case <-r.wake:
			// Let other goroutines run, because they may add work for the same round.
			runtime.Gosched()
		}
		r.mu.Lock()
		if due {
			r.queue.due = true
		}
		mine := r.handed || due && !r.busy
		if mine {
			r.busy, r.handed = true, false
		}
		r.mu.Unlock()
		if mine {
			r.work(roundsMax)
		}
		r.mu.Lock()
		err := r.failure
		r.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

// roundsMax is the number of rounds after which Run's goroutine checks whether it
// should end.
const roundsMax = 16

// work does what is queued, up to a number of rounds. The caller holds the
// engine, and does no longer when it returns.
func (r *Runner) work(rounds int) {
	for n := 0; ; n++ {
		r.mu.Lock()
		if r.stopped || r.failure != nil || r.queue.empty() {
			r.release()
			return
		}
		if n == rounds {
			r.hand()
			return
		}
		q := r.queue
		r.queue = r.spare
		r.mu.Unlock()
		err := r.step(&q)
		clear(q.inbox.Messages)
		clear(q.done)
		clear(q.calls)
		r.spare = queue{inbox: Inbox{Messages: q.inbox.Messages[:0]}, done: q.done[:0], calls: q.calls[:0]}
		if err != nil {
			r.mu.Lock()
			r.failure = err
			r.release()
			r.signal()
			return
		}
	}
}

// release releases the engine. Called with mu held, which it releases.
func (r *Runner) release() {
	r.busy = false
	r.resting = r.engine.withLog.Load() == 0
	r.stats = r.engine.Stats()
	r.released.Broadcast()
	r.mu.Unlock()
}

// step is one round: it processes q, and everything that is due.
func (r *Runner) step(q *queue) error {
	e := r.engine
	// Not before the inbox was taken: a lease is granted from receipt, and a
	// pause between the two would let it end before the leader thinks.
	r.now = r.cfg.Clock()
	r.stepped = time.Now()
	e.Wall(r.now, r.stepped)
	e.done = append(e.done, q.done...)
	e.Deliver(r.now, 0, q.inbox.Messages)
	for _, c := range q.calls {
		if c.proposal != nil {
			c.group.Propose(c.proposal)
		} else {
			c.do(r.now)
		}
	}
	if err := e.Step(r.now); err != nil {
		return err
	}
	if q.due {
		r.armed = never // it has rung
	}
	next, ok := e.Deadline()
	if !ok {
		next = never
	}
	r.arm(r.now, min(next, r.publishStale()).Sub(r.now))
	return nil
}

// arm has Run's goroutine look after a while at the latest. Called by the holder of
// the engine, or with mu held if there is none.
func (r *Runner) arm(now paxosgroup.Instant, after time.Duration) {
	// A timer that is set too early only fires in vain, and is set again.
	if at := now.Add(after); at < r.armed {
		r.armed = at
		r.timer.Reset(max(0, after))
	}
}

// publishStale publishes the progress of groups that have not published for long
// enough, and returns when the next ones are due.
func (r *Runner) publishStale() paxosgroup.Instant {
	next, kept := never, r.stale[:0]
	for _, g := range r.stale {
		if !g.stale {
			continue
		}
		if due := g.publishedAt.Add(statusAgeMax); due > r.now {
			next, kept = min(next, due), append(kept, g)
			continue
		}
		g.publish(r.now)
	}
	clear(r.stale[len(kept):])
	r.stale = kept
	return next
}

// stop answers all waiting callers.
func (r *Runner) stop() {
	r.mu.Lock()
	r.stopped = true
	for r.busy && !r.handed {
		r.released.Wait()
	}
	r.busy, r.handed = true, false // permanently
	calls, err := r.queue.calls, r.stopError()
	r.queue = queue{}
	r.mu.Unlock()
	r.timer.Stop()
	for _, c := range calls {
		c.reject(err)
	}
	for _, g := range r.engine.order {
		g.failProposals(err)
		g.failReads(err)
	}
}

// tracedLog tells Config.Accepted what becomes of accepted entries.
type tracedLog struct {
	Log
	runner *Runner
}

func (l tracedLog) Append(g paxosgroup.GroupID, recs []paxosgroup.Record, durable func(error)) {
	if durable == nil { // there are no accepted entries
		l.Log.Append(g, recs, nil)
		return
	}
	stepped, appended := l.runner.stepped, time.Now()
	accepted := make([]paxosgroup.SlotEntry, 0, len(recs))
	for i := range recs {
		if recs[i].Kind == paxosgroup.RecordAccept {
			accepted = append(accepted, paxosgroup.SlotEntry{Slot: recs[i].Slot, Entry: recs[i].Entry})
		}
	}
	l.Log.Append(g, recs, func(err error) {
		flushed := time.Now()
		durable(err)
		if err != nil {
			return
		}
		for _, e := range accepted {
			l.runner.cfg.Accepted(g, e, stepped, appended, flushed)
		}
	})
}
