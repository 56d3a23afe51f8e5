package runner

import (
	"cmp"
	"container/heap"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
)

// EngineGroup is one group of an Engine. It is not safe for concurrent use either,
// except for Read, Chosen, BaseAt, NeedsSnapshot, SetApplied and SetUnsettled.
type EngineGroup struct {
	engine  *Engine
	shell   *Group // nil without a Runner
	id      paxosgroup.GroupID
	storage paxosgroup.Storage
	lease   atomic.Int64  // see leaseDuration
	beat    time.Duration // between heartbeats
	core    *paxosgroup.Replica

	dirty     bool
	deadline  paxosgroup.Instant
	heapIndex int

	// unflushed counts the Readies whose records are not flushed yet. While there are
	// any, every AfterSync message waits for the log.
	unflushed int
	failure   error // a *FailedError after the loss of the log's part; then nothing is accepted or sent any more
	parted    int   // how often the end of its lease was announced
	full      bool  // the group's disk is full
	electable bool  // whether the database could lead
	stalled   bool  // see SetStalled
	proposals proposals
	reads     map[uint64]func(paxosgroup.Slot, error) // waiting; nil if there are none
	readID    uint64

	reported  atomic.Bool // a reader has reported that the log has stopped
	applied   atomic.Uint64
	needImage atomic.Bool
	unsettled atomic.Bool // see SetUnsettled

	awaitsApplied atomic.Bool // the opening may wait for SetApplied

	guard   sync.Locker // guards what other goroutines may read
	recent  recent
	history *paxosgroup.History
}

// newGroup restores a group. Apart from the log, it touches nothing that other groups
// of the engine use.
func (e *Engine) newGroup(now paxosgroup.Instant, gc GroupConfig, guard sync.Locker) (*EngineGroup, error) {
	id := gc.Core.Group
	fail := func(err error) (*EngineGroup, error) { return nil, fmt.Errorf("runner: group %d: %w", id, err) }
	if gc.RecentBytesMax == 0 {
		gc.RecentBytesMax = recentBytesDefault
	}
	if gc.RecentEntriesMax == 0 {
		gc.RecentEntriesMax = recentEntriesDefault
	}
	if gc.WaitingMax == 0 {
		gc.WaitingMax = waitingDefault
	}
	var lost error
	if e.divided != nil {
		lost = e.divided.Place(id)
	}
	restored, known := e.cfg.Restored[id]
	if lost != nil {
		// What is here in its place knows nothing, is asked nothing and says nothing.
		restored, known, gc.Bootstrap = paxosgroup.Restored{}, false, paxosgroup.Membership{}
	}
	bootstraps := !known && len(gc.Bootstrap.Members) > 0
	if known {
		gc.Core.RestartedWithState = true
	} else if bootstraps {
		if err := gc.Bootstrap.Validate(); err != nil {
			return fail(err)
		}
		restored.Base.Membership = gc.Bootstrap
	}
	if restored.History == nil { // the log has nothing of the group
		restored.History = paxosgroup.NewHistory(restored.Base)
	}
	g := &EngineGroup{
		engine:    e,
		electable: true,
		id:        id,
		beat:      gc.Core.HeartbeatInterval,
		guard:     guard,
		proposals: proposals{max: gc.WaitingMax},
		recent:    recent{bytesMax: gc.RecentBytesMax, entriesMax: gc.RecentEntriesMax},
		history:   restored.History,
	}
	g.storage = watched{e.cfg.Log.Group(id), g}
	g.lease.Store(int64(cmp.Or(gc.Core.LeaseDuration, 1500*time.Millisecond)))
	if g.beat == 0 {
		g.beat = 100 * time.Millisecond
	}
	gc.Core.AtRisk, gc.Core.Unsettled = g.atRisk, g.unsettled.Load
	gc.Core.Siblings = func() []*paxosgroup.Replica { return e.cores }
	core, err := paxosgroup.New(gc.Core, restored, g.storage, now)
	if err != nil {
		return fail(err)
	}
	g.core = core
	if lost != nil {
		e.cfg.Logger.Error("cannot run a group: its log failed", "group", id, "err", lost)
		g.failure, g.deadline = &FailedError{id, lost}, never
		return g, nil
	}
	g.deadline = core.NextDeadline()
	if bootstraps {
		// Saved, so that a restart begins with the same. Everything that this replica
		// promises later is flushed after it.
		base := restored.Base
		e.withLog.Add(1)
		e.cfg.Log.Append(id, []paxosgroup.Record{{Kind: paxosgroup.RecordBase, Base: &base}}, func(err error) {
			e.durable(done{group: g, err: err})
		})
	}
	return g, nil
}

// watched is what a group reads back of its log, if that is not in memory. If that cannot
// be read, the log may have stopped, of which nobody else would hear before the next Append.
type watched struct {
	paxosgroup.Storage
	group *EngineGroup
}

func (w watched) Chosen(from, to paxosgroup.Slot, maxBytes int) ([]paxosgroup.SlotEntry, error) {
	if entries := w.group.held(from, to, maxBytes); entries != nil {
		return entries, nil
	}
	entries, err := w.Storage.Chosen(from, to, maxBytes)
	if e := w.group.engine; err != nil && e.mortal != nil {
		if lost := e.mortal.Lost(w.group.id); lost != nil && !w.group.reported.Swap(true) {
			e.withLog.Add(1)
			e.durable(done{group: w.group, err: lost})
		}
	}
	return entries, err
}

// held returns chosen entries from memory; nil: they are not there.
func (g *EngineGroup) held(from, to paxosgroup.Slot, maxBytes int) []paxosgroup.SlotEntry {
	g.guard.Lock()
	defer g.guard.Unlock()
	if first := g.recent.first(); first == 0 || from < first {
		return nil
	}
	return g.recent.chosen(from, to, maxBytes)
}

// FailedError: a group has stopped on this replica because its records cannot be
// stored. It neither accepts nor sends messages until a restart. Other groups continue.
// It is also a paxosgroup.ErrNotLeader, because another replica may lead.
type FailedError struct {
	Group paxosgroup.GroupID
	Err   error // of the log
}

func (e *FailedError) Error() string {
	return fmt.Sprintf("group %d is stopped on this replica until it is restarted: %v", e.Group, e.Err)
}

func (e *FailedError) Unwrap() []error { return []error{e.Err, paxosgroup.ErrNotLeader} }

// fail stops the group for good, and answers all waiting callers.
func (g *EngineGroup) fail(now paxosgroup.Instant, err error) {
	if g.failure != nil {
		return
	}
	e := g.engine
	e.cfg.Logger.Error("group stopped: its log failed", "group", g.id, "err", err)
	g.failure = &FailedError{g.id, err}
	// Ends its part in Status and in shared heartbeats. Messages that the core creates
	// for this are never sent.
	g.core.Resign(now, paxosgroup.Reason("the disk of its log failed: "+err.Error()))
	g.failProposals(g.failure)
	g.failReads(g.failure)
	if e.groups[g.id] != g {
		g.deadline = never
		return // not admitted yet
	}
	e.failed = true
	g.part(now)
	if e.settled != nil {
		e.settled(g)
	}
}

const (
	partings     = 2
	partingSpace = 10 * time.Millisecond
)

// part releases the lease of a group that led when it stopped, so that another replica
// can lead at once. It is announced twice, because the message may be lost, or
// overtaken by an earlier heartbeat; the engine continues until it has been sent.
func (g *EngineGroup) part(now paxosgroup.Instant) {
	msgs, due := g.core.Farewell()
	switch {
	case len(msgs) == 0 || g.parted > partings:
		g.deadline = never
	case now < due:
		g.deadline = due
	default:
		if g.parted++; g.parted <= partings {
			g.engine.cfg.Transport.Send(g.id, msgs)
		}
		g.deadline = now.Add(partingSpace)
	}
	heap.Fix(&g.engine.due, g.heapIndex)
}

// Failed returns a *FailedError if the group is stopped, else nil.
func (g *EngineGroup) Failed() error { return g.failure }

// ID returns the group's.
func (g *EngineGroup) ID() paxosgroup.GroupID { return g.id }

// Status returns a snapshot of the replica.
func (g *EngineGroup) Status() paxosgroup.Status { return g.core.Status() }

// settle proposes what there is room for, and processes the core's output.
func (g *EngineGroup) settle(now paxosgroup.Instant) {
	e := g.engine
	if g.failure != nil {
		return // published already
	}
	g.core.SetApplied(paxosgroup.Slot(g.applied.Load()))
	g.proposals.tell(answersMax)
	for {
		g.offer(now)
		rd, ok := g.core.Ready()
		if !ok {
			break
		}
		g.pay(rd)
	}
	g.awaitsApplied.Store(g.core.AwaitsOpening())
	g.giveUpWaiting()
	if len(g.proposals.arrived) > 0 {
		e.touch(g)
	}
	g.deadline = e.gather(now, g.core.NextDeadline())
	if g.gathers(now) {
		g.deadline = min(g.deadline, g.proposals.heldUntil)
	}
	heap.Fix(&e.due, g.heapIndex)
	if e.settled != nil {
		e.settled(g)
	}
}

// pay processes a Ready.
func (g *EngineGroup) pay(rd paxosgroup.Ready) {
	e := g.engine
	if len(rd.Send) > 0 {
		e.cfg.Transport.Send(g.id, rd.Send)
	}
	flush, accepted := false, 0
	for i := range rd.Persist {
		rec := &rd.Persist[i]
		flush = flush || rec.NeedsFlush()
		switch rec.Kind {
		case paxosgroup.RecordAccept:
			accepted++
		case paxosgroup.RecordBase:
			g.restarted(*rec.Base)
		}
	}
	e.stats.batch(accepted)
	d := done{group: g, seq: rd.Seq, counts: flush}
	after := rd.AfterSync
	switch {
	case flush || len(after) > 0 && g.unflushed > 0:
		if flush {
			e.stats.Batches++
		}
		d.after, d.ticket = after, true
		rd.AfterSync = nil // until they are sent
		g.unflushed++
		g.append(rd.Persist, d)
	default:
		if len(rd.Persist) > 0 {
			e.cfg.Log.Append(g.id, rd.Persist, nil) // whatever rests on it is flushed behind it
		}
		if len(after) > 0 {
			e.cfg.Transport.Send(g.id, after)
		}
	}
	if len(rd.Delivered) > 0 {
		g.deliver(rd.Delivered)
	}
	if rd.Snapshot {
		g.needImage.Store(true)
	}
	for _, q := range rd.Reads {
		g.answerRead(q)
	}
	g.core.Recycle(rd)
}

func (g *EngineGroup) append(recs []paxosgroup.Record, d done) {
	e := g.engine
	e.withLog.Add(1)
	e.cfg.Log.Append(g.id, recs, func(err error) {
		d.err = err
		e.durable(d)
	})
}

// deliver makes chosen entries readable.
func (g *EngineGroup) deliver(entries []paxosgroup.Delivered) {
	g.engine.stats.Delivered += uint64(len(entries))
	g.needImage.Store(false)
	added := 0
	g.guard.Lock()
	for i := range entries {
		d := &entries[i]
		added += weight(d)
		if d.Slot != g.history.Last+1 {
			panic(fmt.Sprintf("runner: group %d: slot %d delivered after %d", g.id, d.Slot, g.history.Last))
		}
		if v := g.history.Add(d.Entry); v != d.Verdict {
			panic(fmt.Sprintf("runner: group %d: slot %d delivered with verdict %d, judged %d", g.id, d.Slot, d.Verdict, v))
		}
		g.recent.add(d)
		if w := &g.proposals; w.inFlight.n > 0 && d.Entry.Kind == paxosgroup.KindData && d.Entry.Term == w.term {
			g.arrived(d)
		}
	}
	if g.engine.moved != nil {
		g.engine.moved(g)
	}
	g.guard.Unlock()
	g.proposals.tell(answersMax)
	g.engine.shareRecent(added)
}

// restarted forgets what was replaced by an image, or truncated.
func (g *EngineGroup) restarted(b paxosgroup.Base) {
	g.guard.Lock()
	defer g.guard.Unlock()
	if b.Slot <= g.history.Last && b.Slot >= g.history.Base.Slot {
		g.history.Cut(b)
		g.recent.cut(b.Slot)
		return
	}
	g.needImage.Store(false)
	g.recent.reset()
	g.history = paxosgroup.NewHistory(b)
	if g.engine.moved != nil {
		g.engine.moved(g)
	}
}

// Chosen returns the highest slot up to which everything is chosen and can be
// read.
func (g *EngineGroup) Chosen() paxosgroup.Slot {
	g.guard.Lock()
	defer g.guard.Unlock()
	return g.history.Last
}

// NeedsSnapshot reports whether this replica is behind the bases of all peers,
// so that only an image helps.
func (g *EngineGroup) NeedsSnapshot() bool { return g.needImage.Load() }

// Read returns consecutive chosen entries from slot from on with their verdicts:
// at least one, beyond it up to maxBytes of payload, and none if from is not
// chosen yet. It returns ErrCompacted if from is at or below the base. What it
// returns is shared and must not be changed.
func (g *EngineGroup) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	g.guard.Lock()
	base, last, first := g.history.Base.Slot, g.history.Last, g.recent.first()
	if from > base && from <= last && first != 0 && from >= first {
		defer g.guard.Unlock()
		return g.recent.read(from, maxBytes), nil
	}
	g.guard.Unlock()
	if from <= base {
		return nil, fmt.Errorf("read slot %d of group %d above base %d: %w", from, g.id, base, ErrCompacted)
	}
	if from > last {
		return nil, nil
	}
	to := last
	if first != 0 {
		to = first - 1
	}
	entries, err := g.storage.Chosen(from, to, maxBytes)

	g.guard.Lock()
	defer g.guard.Unlock()
	if base := g.history.Base.Slot; from <= base {
		return nil, fmt.Errorf("read slot %d of group %d above base %d: %w", from, g.id, base, ErrCompacted)
	}
	if err != nil {
		return nil, fmt.Errorf("read group %d: %w", g.id, err)
	}
	if len(entries) == 0 {
		return nil, fmt.Errorf("read group %d: slot %d is chosen up to %d and not in the log", g.id, from, last)
	}
	delivered := make([]paxosgroup.Delivered, len(entries))
	for i, e := range entries {
		delivered[i] = paxosgroup.Delivered{Slot: e.Slot, Entry: e.Entry, Verdict: g.history.Verdict(e.Slot)}
	}
	return delivered, nil
}

// BaseAt returns the base for an image of everything up to slot.
func (g *EngineGroup) BaseAt(slot paxosgroup.Slot) (paxosgroup.Base, error) {
	g.guard.Lock()
	defer g.guard.Unlock()
	switch {
	case slot < g.history.Base.Slot:
		return paxosgroup.Base{}, fmt.Errorf("base of group %d at slot %d: %w", g.id, slot, ErrCompacted)
	case slot > g.history.Last:
		return paxosgroup.Base{}, fmt.Errorf("base of group %d at slot %d: chosen only up to %d", g.id, slot, g.history.Last)
	}
	return g.history.At(slot), nil
}

// SetElectable sets whether the database could lead; see paxosgroup.
func (g *EngineGroup) SetElectable(now paxosgroup.Instant, ok bool) {
	g.electable = ok
	g.core.SetElectable(now, ok && !g.full && !g.stalled)
	g.engine.touch(g)
}

// ResignTo is Resign with a successor; see paxosgroup.
func (g *EngineGroup) ResignTo(now paxosgroup.Instant, to paxosgroup.ReplicaID, why paxosgroup.Reason) {
	g.core.ResignTo(now, to, why)
	g.engine.touch(g)
}

// SetStalled keeps the replica from being elected, whatever SetElectable says: the goroutine that calls that may hang.
func (g *EngineGroup) SetStalled(now paxosgroup.Instant, on bool) {
	g.stalled = on
	g.SetElectable(now, g.electable)
}

// SetUnsettled sets whether the database may hold commits of this group that are not effective,
// or may still get some. It costs one atomic store.
func (g *EngineGroup) SetUnsettled(on bool) { g.unsettled.Store(on) }

// atRisk is paxosgroup.Config.AtRisk of g, which does not lead: the database is unsettled in a
// group in which no lease keeps other leaders out.
func (g *EngineGroup) atRisk(now paxosgroup.Instant) bool {
	for _, other := range g.engine.order {
		if other.unsettled.Load() && (other == g || other.failure != nil || other.core.LeaseUntil() <= now) {
			return true
		}
	}
	return false
}

// SetIncarnation sets the incarnation for openings.
func (g *EngineGroup) SetIncarnation(i paxosgroup.Incarnation) { g.core.SetIncarnation(i) }

// SetApplied sets the slot that peers are told is applied here. It costs one atomic
// store.
func (g *EngineGroup) SetApplied(s paxosgroup.Slot) { g.applied.Store(uint64(s)) }

// Resign gives up leadership and lease. The other replicas learn why.
func (g *EngineGroup) Resign(now paxosgroup.Instant, why paxosgroup.Reason) {
	g.core.Resign(now, why)
	g.engine.touch(g)
}

// Restart replaces everything at or below b.Slot by an image. The record of that is not
// flushed yet: everything that this replica sends from now on waits for that flush.
func (g *EngineGroup) Restart(now paxosgroup.Instant, b paxosgroup.Base) error {
	if err := b.Membership.Validate(); err != nil {
		return fmt.Errorf("restart group %d at slot %d: %w", g.id, b.Slot, err)
	}
	if g.failure != nil {
		return g.failure
	}
	g.core.Restart(now, b)
	g.engine.touch(g)
	return nil
}

// Truncate truncates the log up to a chosen slot; below the base it does nothing. The
// entries can no longer be read.
func (g *EngineGroup) Truncate(now paxosgroup.Instant, slot paxosgroup.Slot) error {
	if g.failure != nil {
		return g.failure
	}
	if slot <= g.core.Status().Base {
		return nil
	}
	b, err := g.BaseAt(slot)
	if err != nil {
		return err
	}
	g.core.Truncate(now, b)
	g.engine.touch(g)
	return nil
}

// Yield makes a leader stop using its lease, because it is about to hand over, or use
// it again. It returns when no reader acts on the lease any more.
func (g *EngineGroup) Yield(now paxosgroup.Instant, on bool) paxosgroup.Instant {
	from := g.core.Yield(now, on)
	g.engine.touch(g)
	return from
}

// Transfer begins to hand leadership to another voter. Status shows whether that leads,
// or has not taken over.
func (g *EngineGroup) Transfer(now paxosgroup.Instant, to paxosgroup.ReplicaID, why paxosgroup.Reason) error {
	if g.failure != nil {
		return g.failure
	}
	err := g.core.Transfer(now, to, why)
	g.engine.touch(g)
	return g.notLeader(err)
}

// ChangeMembership begins a change to m, whose epoch is set here; Status shows
// when it is in force.
func (g *EngineGroup) ChangeMembership(now paxosgroup.Instant, m paxosgroup.Membership) error {
	if g.failure != nil {
		return g.failure
	}
	err := g.core.ProposeMembership(now, m)
	g.engine.touch(g)
	return g.notLeader(err)
}

// notLeader adds the current leader to an error of the core.
func (g *EngineGroup) notLeader(err error) error {
	if !errors.Is(err, paxosgroup.ErrNotLeader) {
		return err
	}
	b := g.core.Brief()
	return &NotLeaderError{Leader: b.Leader, Ballot: b.Ballot}
}

// Brief is Replica.Brief, which costs no allocation.
func (g *EngineGroup) Brief() paxosgroup.Brief { return g.core.Brief() }

// LeaseUntil is Status().LeaseUntil, without the cost of a Status.
func (g *EngineGroup) LeaseUntil() paxosgroup.Instant { return g.core.LeaseUntil() }

// LeaseRead is Replica.LeaseRead.
func (g *EngineGroup) LeaseRead(now paxosgroup.Instant) (paxosgroup.Slot, bool) {
	return g.core.LeaseRead(now)
}
