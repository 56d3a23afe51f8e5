package runner

import (
	"container/heap"
	"errors"
	"fmt"
	"log/slog"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
)

// Transport is what an engine needs to send messages.
type Transport interface {
	// Send never blocks and may lose anything. The messages are the caller's
	// again when it returns, what they point to is shared and never changed.
	Send(g paxosgroup.GroupID, msgs []paxosgroup.Message)
}

// Log is where an engine stores the records of its cores.
type Log interface {
	// Append adds records of a group, in order. It calls durable once: when they and
	// all earlier ones of the group are flushed, or with the error that prevents it. It
	// must not block, nor call durable itself. durable is nil for records that nothing
	// waits for; then the next Append reports a failure. The caller may reuse the
	// records when Append returns; what they point to is shared and never changed.
	Append(g paxosgroup.GroupID, recs []paxosgroup.Record, durable func(error))
	// Group reads back what was appended, flushed or not.
	Group(g paxosgroup.GroupID) paxosgroup.Storage
}

// finite is a Log that can run out of disk space.
type finite interface {
	// Full reports whether the log cannot grow. It becomes false by itself when there
	// is room.
	Full() bool
}

// queueing is a Log that can fall behind.
type queueing interface {
	// Crowded reports whether so much is waiting for a group's disk that the group
	// should accept nothing more that must be stored. It becomes false by itself.
	Crowded(g paxosgroup.GroupID) bool
}

// crowdedRetry is the longest time until proposals delayed by a crowded log are tried
// again.
const crowdedRetry = 10 * time.Millisecond

// mortal is a Log that can stop without an Append, when it finds that data cannot be
// read back.
type mortal interface {
	// Lost returns why a group's records are no longer stored, or nil.
	Lost(g paxosgroup.GroupID) error
}

// divided is a Log in several parts that can fail or fill up separately. Groups on such
// a part stop or wait, while the others continue.
type divided interface {
	// Place assigns the groups to parts, and must be called before anything else is
	// requested for them. An error, for a single group, says that it cannot be run.
	Place(groups ...paxosgroup.GroupID) error
	mortal
	// FullFor is Full for the part with the group.
	FullFor(g paxosgroup.GroupID) bool
}

// Config describes what an engine drives.
type Config struct {
	Log       Log
	Restored  map[paxosgroup.GroupID]paxosgroup.Restored // the result of opening Log
	Transport Transport
	Clock     func() paxosgroup.Instant // for a Runner; nil means BootTime. An Engine gets the time from its caller
	Groups    []GroupConfig
	Logger    *slog.Logger // nil discards
	// Accepted, if set, is called by a Runner for each entry that this replica accepted
	// and flushed, for tracing: with the times when it was processed, passed to the
	// log, and durable. It runs on the log's goroutine and must not block.
	Accepted func(g paxosgroup.GroupID, e paxosgroup.SlotEntry, stepped, appended, durable time.Time)
	// Life is a random number of this life of the process, by which heartbeats
	// are shared by all its groups. 0: a Runner draws it, in an Engine each group
	// sends its own.
	Life uint64
	// InboxBytesMax bounds what has arrived at a Runner and was not stepped yet;
	// more is dropped. 0 means 64 MiB.
	InboxBytesMax int
}

// GroupConfig describes how to run a group.
type GroupConfig struct {
	// Core is the core's configuration. RestartedWithState is set by the engine
	// if the log holds anything of the group.
	Core paxosgroup.Config
	// Bootstrap is the membership that a group starts with if the log holds
	// nothing of it: the very first one, and the same in every replica. One that
	// joins a group that exists may have it too, or none: it is no member then of
	// anything until it learns of the change that makes it one, from the log or an
	// image.
	Bootstrap paxosgroup.Membership
	// RecentBytesMax and RecentEntriesMax limit the chosen entries kept in memory. 0
	// means 16 MiB and 65536. All groups together keep at most 32 MiB.
	RecentBytesMax   int
	RecentEntriesMax int
	// WaitingMax limits the proposals that wait for room in the window; more are
	// answered with ErrBusy. 0 means 65536.
	WaitingMax int
}

const (
	inboxBytesDefault    = 64 << 20
	recentBytesDefault   = 16 << 20
	recentEntriesDefault = 1 << 16
	waitingDefault       = 1 << 16
)

func (c *Config) fill() error {
	if c.Log == nil || c.Transport == nil {
		return errors.New("runner: log and transport are needed")
	}
	if c.Clock == nil {
		c.Clock = BootTime
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.InboxBytesMax == 0 {
		c.InboxBytesMax = inboxBytesDefault
	}
	return nil
}

// Engine is what drives groups, without goroutine, clock or lock: all times are
// handed in, and the same calls in the same order have the same effects. It is
// not safe for concurrent use. Runner puts it among goroutines; a simulator
// calls it directly.
//
// Deliver, and what is asked of a group, take effect on the cores at once; what
// the cores owe in return is paid by the next Step, which must follow.
type Engine struct {
	cfg      Config
	groups   map[paxosgroup.GroupID]*EngineGroup
	order    []*EngineGroup
	cores    []*paxosgroup.Replica // of order
	due      deadlines
	dirty    []*EngineGroup     // touched since the last Step
	beats    *paxosgroup.Beats  // nil: heartbeats are not shared
	tickAt   paxosgroup.Instant // a moment at which the process wakes anyway; 0: none is known
	timings  paxosgroup.Timings // zero: as the groups were configured
	missed   missedTime
	done     []done
	withLog  atomic.Int64 // Appends whose callback has not been processed yet
	finite   finite       // the log, if it may be full
	divided  divided      // the log, if it has parts
	queueing queueing     // the log, if it may be crowded
	mortal   mortal       // the log, if it may stop by itself
	failure  error
	failed   bool // a group is
	full     bool // the log is, or a part of it
	stats    Stats

	recentAdded int // bytes, since shareRecent has last looked

	// A Runner's: none of them changes what the engine does.
	durable func(done)           // nil: the log calls back on the engine's own goroutine
	settled func(g *EngineGroup) // has been settled
	moved   func(g *EngineGroup) // delivered or restarted; with the guard held
}

// done is the result of an Append.
type done struct {
	group  *EngineGroup
	seq    uint64 // of the Ready; 0 if nothing depends on it
	counts bool   // the core waits to hear of it
	after  []paxosgroup.Message
	ticket bool // unflushed counts it
	err    error
}

// nobody is the lock of an engine that is not shared.
type nobody struct{}

func (nobody) Lock()   {}
func (nobody) Unlock() {}

// NewEngine restores the cores at an instant.
func NewEngine(cfg Config, now paxosgroup.Instant) (*Engine, error) {
	return newEngine(&Engine{cfg: cfg}, now)
}

// newEngine completes e, whose hooks are set.
func newEngine(e *Engine, now paxosgroup.Instant) (*Engine, error) {
	if err := e.cfg.fill(); err != nil {
		return nil, err
	}
	e.groups = make(map[paxosgroup.GroupID]*EngineGroup)
	if e.durable == nil {
		e.durable = func(d done) { e.done = append(e.done, d) }
	}
	log := e.cfg.Log
	if t, ok := log.(tracedLog); ok {
		log = t.Log
	}
	e.finite, _ = log.(finite)
	e.divided, _ = log.(divided)
	e.queueing, _ = log.(queueing)
	e.mortal, _ = log.(mortal)
	e.place(e.cfg.Groups)
	for _, gc := range e.cfg.Groups {
		if _, err := e.AddGroup(now, gc); err != nil {
			return nil, err
		}
	}
	return e, nil
}

// place assigns many groups at once, which is faster than one by one. Its errors are
// found again for each group.
func (e *Engine) place(groups []GroupConfig) {
	if e.divided == nil {
		return
	}
	ids := make([]paxosgroup.GroupID, len(groups))
	for i, gc := range groups {
		ids[i] = gc.Core.Group
	}
	e.divided.Place(ids...)
}

// AddGroup drives one more group, restored from what the log held when it was opened.
// If the log cannot store the group, it is added as failed; see Failed.
func (e *Engine) AddGroup(now paxosgroup.Instant, gc GroupConfig) (*EngineGroup, error) {
	if e.groups[gc.Core.Group] != nil {
		return nil, fmt.Errorf("runner: group %d is here already", gc.Core.Group)
	}
	g, err := e.newGroup(now, gc, nobody{})
	if err != nil {
		return nil, err
	}
	return g, e.admit(g)
}

// admit adds a group created by newGroup.
func (e *Engine) admit(g *EngineGroup) error {
	if e.groups[g.id] != nil {
		return fmt.Errorf("runner: group %d is here already", g.id)
	}
	e.groups[g.id] = g
	e.order, e.cores = append(e.order, g), append(e.cores, g.core)
	if err := e.share(g); err != nil {
		return err
	}
	heap.Push(&e.due, g)
	if e.timings != (paxosgroup.Timings{}) {
		g.setTimings(0, e.timings) // its clock stays where it is
	}
	e.failed = e.failed || g.failure != nil
	e.touch(g)
	return nil
}

// Group returns a group, or nil if it does not exist here.
func (e *Engine) Group(id paxosgroup.GroupID) *EngineGroup { return e.groups[id] }

// Groups returns all groups in the order in which they were added.
func (e *Engine) Groups() []*EngineGroup { return e.order }

// Deliver processes messages from a peer.
func (e *Engine) Deliver(now paxosgroup.Instant, _ paxosgroup.ReplicaID, batch []peer.GroupMessage) {
	e.payDone(now) // others wait for what the disk has done
	e.lookForRoom(now)
	for i := range batch {
		if batch[i].Group == 0 && e.beats != nil {
			e.cfg.Transport.Send(0, e.beats.Step(now, batch[i].Message))
			continue
		}
		g := e.groups[batch[i].Group]
		if g == nil {
			e.stats.Unknown++
			continue
		}
		if g.failure != nil || grows(batch[i].Message.Kind) && (g.full || g.crowded()) {
			e.stats.Unstored++
			continue
		}
		g.core.SetApplied(paxosgroup.Slot(g.applied.Load())) // the answer tells it
		if err := g.core.Step(now, batch[i].Message); err != nil {
			if e.stats.Refused++; e.stats.Refused == 1 {
				e.cfg.Logger.Warn("rejected an invalid message from a peer; counting further ones without logging them", "group", g.id, "err", err)
			}
		}
		e.touch(g)
	}
}

// Wall compares the wall clock with the boot clock. If the boot clock has missed time,
// leaders resign, because their leases may have ended unnoticed.
func (e *Engine) Wall(now paxosgroup.Instant, wall time.Time) {
	ahead := e.missed.look(wall, now)
	if ahead < 0 {
		e.stats.SetBack++
		e.cfg.Logger.Warn("wall clock was set back: times in logs and of transactions are wrong; leadership and the order of commits are not affected", "by", -ahead)
	}
	if ahead <= 0 {
		return
	}
	e.stats.MissedTimes++
	e.cfg.Logger.Warn("the machine was suspended, or its clock was set ahead: if this region leads, it gives up leadership", "by", ahead)
	why := paxosgroup.Reason(fmt.Sprintf("its wall clock jumped ahead by %s: the machine was suspended, or the clock was set", ahead.Round(time.Millisecond)))
	for _, g := range e.order {
		g.Resign(now, why)
	}
}

// Step does everything that is due. It returns the error that stopped the log, or
// all parts of it that groups are on, a moment after these have, and does nothing
// from then on.
func (e *Engine) Step(now paxosgroup.Instant) error {
	e.payDone(now)
	if e.failure == nil && e.over() {
		e.failure = e.order[0].failure
	}
	if e.failure != nil {
		return e.failure
	}
	e.lookForRoom(now)
	e.beat(now)
	for len(e.due) > 0 && e.due[0].deadline <= now {
		g := e.due[0]
		if g.failure != nil {
			g.part(now)
			continue
		}
		g.core.Tick(now)
		e.touch(g)
		// Not due until it is settled, which sets its next deadline.
		g.deadline = never
		heap.Fix(&e.due, 0)
	}
	// A group that a callback touches again waits for the next Step, so that callbacks
	// cannot keep this one from ending.
	n := len(e.dirty)
	for i := range n {
		g := e.dirty[i]
		g.dirty = false
		g.settle(now)
	}
	rest := copy(e.dirty, e.dirty[n:])
	clear(e.dirty[rest:])
	e.dirty = e.dirty[:rest]
	e.woken(now)
	return nil
}

// grows reports whether a message makes its receiver write something that can be
// postponed: the sender repeats it, or asks another replica.
func grows(k paxosgroup.MessageKind) bool {
	switch k {
	case paxosgroup.MsgPrepare, paxosgroup.MsgAccept, paxosgroup.MsgLearn, paxosgroup.MsgTimeoutNow, paxosgroup.MsgHandOver:
		return true
	}
	return false
}

// crowded reports whether the group should postpone what it would have to store. The
// senders repeat such messages like lost ones; everything else continues.
func (g *EngineGroup) crowded() bool {
	q := g.engine.queueing
	return q != nil && q.Crowded(g.id)
}

// lookForRoom stops what makes the log grow while there is no room for it, and resumes
// it when there is. The rest of the log is reserved for entries in flight, and for
// bases, which free space. Chosen entries can always be read and fetched. A replica
// with a full log does not lead, because it could not accept its own proposals, and
// another one that can takes over.
func (e *Engine) lookForRoom(now paxosgroup.Instant) {
	if e.finite == nil {
		return
	}
	full := e.finite.Full()
	if !full && !e.full {
		return
	}
	if full != e.full {
		if full {
			e.cfg.Logger.Error("log disk is full: the groups on it neither vote nor lead until you free some space")
		} else {
			e.cfg.Logger.Info("log disk has room again")
		}
	}
	e.full = full
	for _, g := range e.order {
		if its := full && (e.divided == nil || e.divided.FullFor(g.id)); its != g.full {
			g.full = its
			g.SetElectable(now, g.electable)
			if its {
				g.Resign(now, "the disk of its log is full")
			}
		}
	}
}

// stopped handles the failure to store a group's records. The log, or the part with the
// group, is lost, and with it all other groups there, which need not try first.
func (e *Engine) stopped(now paxosgroup.Instant, g *EngineGroup, err error) {
	if g.failure != nil {
		return
	}
	err = fmt.Errorf("persist records of group %d: %w", g.id, err)
	g.fail(now, err)
	for _, other := range e.order {
		if e.divided != nil {
			err = e.divided.Lost(other.id)
		}
		if err != nil {
			other.fail(now, err)
		}
	}
}

// over reports whether all groups have stopped, and have sent their last messages.
func (e *Engine) over() bool {
	return e.failed && !slices.ContainsFunc(e.order, func(g *EngineGroup) bool { return g.failure == nil || g.deadline != never })
}

// payDone does what was waiting for the disk, in order.
func (e *Engine) payDone(now paxosgroup.Instant) {
	for i := 0; i < len(e.done); i++ {
		d := e.done[i]
		e.done[i] = done{}
		e.withLog.Add(-1)
		g := d.group
		if d.err != nil {
			// What is with the log behind it fails as well, and what may have
			// been flushed is not counted: nothing may leave that rests on it.
			e.stopped(now, g, d.err)
			continue
		}
		if g.failure != nil {
			continue
		}
		if d.ticket {
			if g.unflushed--; g.unflushed == 0 && len(g.proposals.waiting) > 0 {
				e.touch(g)
			}
		}
		if len(d.after) > 0 {
			e.cfg.Transport.Send(g.id, d.after)
			g.core.Recycle(paxosgroup.Ready{AfterSync: d.after})
		}
		if d.counts {
			g.core.Persisted(now, d.seq)
			e.touch(g)
		}
	}
	e.done = e.done[:0]
}

// Deadline returns the latest time for the next Step; false if never. Groups waiting to
// be settled are due at once.
func (e *Engine) Deadline() (paxosgroup.Instant, bool) {
	if len(e.dirty) > 0 || len(e.done) > 0 {
		return 0, true
	}
	next := never
	if len(e.due) > 0 {
		next = e.due[0].deadline
	}
	if e.beats != nil {
		if at, ok := e.beats.NextDeadline(); ok {
			next = min(next, at)
		}
	}
	if next == never {
		return 0, false
	}
	return next, true
}

// batch counts entries that were accepted together.
func (s *Stats) batch(entries int) {
	if entries == 0 {
		return
	}
	s.Accepted += uint64(entries)
	s.BatchSizes[min(bits.Len(uint(entries-1)), BatchBuckets-1)]++
}

// Stats returns the counters.
func (e *Engine) Stats() Stats { return e.stats }

func (e *Engine) touch(g *EngineGroup) {
	if !g.dirty {
		g.dirty = true
		e.dirty = append(e.dirty, g)
	}
}

const never = paxosgroup.Instant(1<<63 - 1)

// deadlines is a heap of groups, the earliest first, and of those with one
// deadline the one added first.
type deadlines []*EngineGroup

func (d deadlines) Len() int { return len(d) }
func (d deadlines) Less(i, j int) bool {
	return d[i].deadline < d[j].deadline || d[i].deadline == d[j].deadline && d[i].id < d[j].id
}
func (d deadlines) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].heapIndex, d[j].heapIndex = i, j
}
func (d *deadlines) Push(x any) {
	g := x.(*EngineGroup)
	g.heapIndex = len(*d)
	*d = append(*d, g)
}
func (d *deadlines) Pop() any { panic("runner: no group is ever taken away") }
