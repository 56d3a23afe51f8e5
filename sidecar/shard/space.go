package shard

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
)

const (
	// roomKnownFor is how long the room of a log that does not grow counts as known.
	roomKnownFor = 30 * time.Second
	// stuckFor is how long the log's disk must have been full, without any progress of a database that is connected,
	// before that database is given up. A database that makes progress frees the disk by itself.
	stuckFor = 20 * time.Second
)

// Space keeps account of the disk space of one shard's log.
//
// The log grows like pg_wal behind an abandoned replication slot: a region that is down, a backup or a slow database still needs
// old entries. Each such need is a hold. Space says how large the log may get, which holds keep it larger, how much room is left
// for a transaction, and whether it is worth waiting for the database. It only measures; the shard truncates, and ends holds.
//
// One goroutine checks the log every TruncateEvery. It calls renewRoom, noteChosen, weigh and publish, and then noteSmall or stuck.
// Any goroutine may call the other methods.
type Space struct {
	cfg  *config.Config
	disk Disk

	holds       shardlog.Holds
	retention   retention
	room        room
	stall       stall
	connectedAt time.Time // when a check last found PostgreSQL connected
}

// room is the last measurement of the space that is left for a transaction.
type room struct {
	own atomic.Int64 // for the other regions
	low atomic.Bool  // as last reported

	measuredAt time.Time
	measuredIn paxosgroup.Slot
}

// Disk returns the disk space of the shard's log.
func (sp *Space) Disk() Disk { return sp.disk }

// Holds returns what keeps the shard's log from being truncated.
func (sp *Space) Holds() *shardlog.Holds { return &sp.holds }

// Disk is the disk space of the shard's log.
type Disk struct {
	Bytes func() int64                      // size of the log
	CutTo func(left int64) paxosgroup.Slot  // see slotlog.Log.CutTo
	Kept  func(after paxosgroup.Slot) int64 // see slotlog.Log.Kept
	Free  func() (free, disk int64)         // see slotlog.Room
	Room  func() (full, low bool)

	Exhausted func() bool // see slotlog.Room
}

// budget returns how large a log of this size may get on its disk.
func (sp *Space) budget(size int64) shardlog.Budget {
	free, disk := sp.disk.Free()
	return shardlog.BudgetOf(int64(sp.cfg.Log.MaxBytes), size, free, disk)
}

// BudgetBytes returns the size above which the holds of other regions and of consumers yield.
func (sp *Space) BudgetBytes() int64 { return sp.budget(sp.disk.Bytes()).Bytes }

// limitsAt returns the sizes above which a log of some size is truncated. The log of a dropped shard is kept only while it is needed.
func (sp *Space) limitsAt(size int64, dropped bool) config.Log {
	limits := sp.cfg.Log
	if dropped {
		limits.KeepBytes = 0
	}
	if size > int64(limits.KeepBytes) {
		limits.MaxBytes = max(limits.KeepBytes, config.ByteSize(sp.budget(size).Bytes))
	}
	return limits
}

// reportedRoom is Disk.Room for HEALTH. A truncation gives the log a few of its own files back. That ends no shortage
// while another program has the rest of the disk, and leaves the log less than its budget.
func (sp *Space) reportedRoom() (full, low bool) {
	if full, low = sp.disk.Room(); !low && sp.room.low.Load() && sp.disk.Exhausted() {
		size := sp.disk.Bytes()
		free, disk := sp.disk.Free()
		low = size+free <= shardlog.BudgetOf(int64(sp.cfg.Log.MaxBytes), size, free, disk).Bytes
	}
	sp.room.low.Store(low)
	return full, low
}

// ownRoom returns how many bytes of an unfinished transaction this region's log can take.
func (sp *Space) ownRoom() int64 {
	free, disk := sp.disk.Free()
	return shardlog.RoomOf(int64(sp.cfg.Log.SegmentBytes), int64(sp.cfg.Consensus.WindowBytesMax), int64(sp.cfg.Log.MaxBytes), sp.disk.Bytes(), free, disk)
}

// renewRoom measures the room again if the log has grown, or the last figure is old. It reports whether it has measured.
func (sp *Space) renewRoom(chosen paxosgroup.Slot, now time.Time) bool {
	if chosen == sp.room.measuredIn && now.Sub(sp.room.measuredAt) < roomKnownFor {
		return false
	}
	sp.room.measuredAt, sp.room.measuredIn = now, chosen
	sp.room.own.Store(sp.ownRoom())
	return true
}

// bytesAfter returns a lower bound of the size of the entries after a slot. Their first file and their last may hold next to nothing of them.
func (sp *Space) bytesAfter(slot paxosgroup.Slot) int64 {
	return sp.disk.Kept(slot) - 2*int64(sp.cfg.Log.SegmentBytes)
}

// Retention is why a log is as large as it is. It is zero while the log is within log.keep_bytes.
type Retention struct {
	Bytes  int64
	Budget shardlog.Budget
	Holds  shardlog.List // the holds that keep the log from being truncated to log.keep_bytes, the largest first
}

// retention is what the last check of the budget has found. Its lock is a leaf.
type retention struct {
	mu     sync.Mutex
	latest Retention

	chosenAt slotTimes // only the check uses it; the learner's is there only while an incarnation runs
}

// Retention returns what the last check has found.
func (sp *Space) Retention() Retention {
	sp.retention.mu.Lock()
	defer sp.retention.mu.Unlock()
	return sp.retention.latest
}

// holdsListed is how many holds a status lists: there may be many replication slots.
const holdsListed = 16

// logHolds returns the largest holds, for a status.
func (sp *Space) logHolds() (list []admin.LogHold) {
	holds := sp.Retention().Holds
	for _, h := range holds[:min(len(holds), holdsListed)] {
		list = append(list, admin.LogHold{Kind: string(h.Kind), Name: h.Name, After: h.After, Bytes: uint64(h.Bytes), AgeSeconds: uint64(h.Age.Seconds())})
	}
	return list
}

// noteChosen records how far the log reaches now. The age of a hold is taken from these records.
func (sp *Space) noteChosen(chosen paxosgroup.Slot, now time.Time) {
	times := &sp.retention.chosenAt
	if n := len(times.slots); n == 0 || times.slots[n-1] < chosen {
		times.add(chosen, now)
	}
}

// exceedsKept reports whether the log is larger than log.keep_bytes. Until then no hold matters.
func (sp *Space) exceedsKept() bool { return sp.disk.Bytes() > int64(sp.cfg.Log.KeepBytes) }

// weigh returns the holds that are in the way of the next truncation, with their sizes and ages. The log has the slots after
// base, up to chosen.
func (sp *Space) weigh(holds shardlog.List, base, chosen paxosgroup.Slot, now time.Time) Retention {
	size := sp.disk.Bytes()
	r := Retention{Bytes: size, Budget: sp.budget(size)}
	wanted := sp.disk.CutTo(int64(float64(sp.cfg.Log.KeepBytes) * cutTo))
	for _, h := range holds {
		if h.After = max(h.After, base); h.After < wanted {
			h.Bytes, h.Age = sp.disk.Kept(h.After), sp.retention.chosenAt.lag(h.After, chosen, now)
			r.Holds = append(r.Holds, h)
		}
	}
	slices.SortStableFunc(r.Holds, func(a, b shardlog.Hold) int { return cmp.Compare(a.After, b.After) })
	return r
}

// publish sets what Retention returns.
func (sp *Space) publish(r Retention) {
	sp.retention.mu.Lock()
	defer sp.retention.mu.Unlock()
	sp.retention.latest = r
}

// reach is how far a database has got with a shard's log.
type reach struct {
	durable, resent paxosgroup.Slot
	fragments       uint32
}

// stall tells since when a database has got nowhere with a log whose disk is full.
type stall struct {
	at    reach
	since time.Time
}

// replayState is what decides whether the region's database will apply more of the log soon.
type replayState struct {
	at        reach
	started   time.Time // when the sidecar started
	connected bool      // PostgreSQL is connected
	stopped   bool      // PostgreSQL refuses an entry
}

// noteSmall records that the log was small just now. One burst can fill the disk, and the database is not yet stuck then.
func (sp *Space) noteSmall(now time.Time) { sp.stall.since, sp.connectedAt = now, now }

// stuck reports whether the database will not free the disk by itself soon: it is not connected, its
// replay has stopped, or it has got nowhere for some time although the disk is full.
func (sp *Space) stuck(db replayState, now time.Time) bool {
	young := now.Sub(db.started) < stuckFor
	if _, low := sp.disk.Room(); !low || db.at != sp.stall.at || young {
		sp.stall = stall{db.at, now}
	}
	switch {
	case db.stopped:
		return sp.cfg.Replay.Heal
	case !db.connected: // a start, a restart or a repair may be under way
		return !young && now.Sub(sp.connectedAt) >= stuckFor
	}
	sp.connectedAt = now
	return now.Sub(sp.stall.since) >= stuckFor
}

// If an unfinished transaction fills the logs of a quorum, no entry can end it, and no log can be truncated. So
// each region tells the others the room of its log, and the leader proposes no more of a transaction than a quorum
// has room for. It compares sizes and not free space, so that answers which are a second old are good enough.

const (
	// countsWhileSilent is how long the room of a region counts after it has missed an answer.
	countsWhileSilent = 5 * time.Second
	// A transaction is blamed for a lack of room if its own bytes are more than the room divided by blamedParts.
	// Otherwise most of the log is kept for others.
	blamedParts = 2
)

// admission is what a leader remembers of the transactions that may be too large for the logs.
type admission struct {
	oversized  *OversizedError // the last transaction that was blamed; mu guards it
	fragmented fragmented      // only capture uses it
}

// fragmented is a transaction that is being proposed at its commit.
type fragmented struct {
	attempt uint64
	after   paxosgroup.Slot // its fragments follow this slot
	bytes   int64
}

// OversizedError says that a transaction cannot get into the log.
type OversizedError struct {
	Xid  uint64
	Room int64
}

func (e *OversizedError) Error() string {
	return fmt.Sprintf("transaction %d %s", e.Xid, e.Predicate())
}

// Predicate says what is wrong, in words that follow a name for the transaction.
func (e *OversizedError) Predicate() string {
	return "needs more of the log than the " + seeding.Mebibytes(float64(e.Room)) +
		" for which a quorum of the regions has room: write it in smaller batches, or give the logs larger disks"
}

// Oversized returns the channel that delivers a running transaction which is to be ended.
func (set *Set) Oversized() <-chan *OversizedError { return set.oversized }

// checkRoom measures the room that is reported to the other regions. Other commits make the log of an idle
// transaction grow, so it also looks at the pieces.
func (s *Shard) checkRoom(now time.Time) {
	if chosen, _ := s.group.Chosen(); s.space.renewRoom(chosen, now) {
		s.shedPieces()
	}
}

// quorumRoom returns the room that a quorum of the answering voters has, both for choosing an entry and for electing a
// leader. If too few voters answer, the last answers of the others count too: a region may store entries although it
// answers late.
func (s *Shard) quorumRoom() int64 {
	members := s.group.Status().Membership
	rooms := []int64{s.space.ownRoom()}
	var silent []int64
	for _, r := range s.others.Latest(admin.RegionStatus{}, members).Regions {
		switch {
		case !config.Votes(r.Kind):
		case r.Reachable || time.Since(r.SilentSince) < countsWhileSilent:
			rooms = append(rooms, r.LogRoom)
		default:
			silent = append(silent, s.others.Heard(r.Name).LogRoom)
		}
	}
	quorum := max(members.Quorums())
	if len(rooms) < quorum {
		rooms = append(rooms, silent...)
	}
	return shardlog.QuorumRoom(rooms, quorum)
}

// lacksRoom reports whether the entries after a slot, and some further bytes, exceed the room of a quorum.
func (s *Shard) lacksRoom(after paxosgroup.Slot, further int) (room int64, lacks bool) {
	needed := s.space.bytesAfter(after) + int64(further)
	if needed <= 0 {
		return 0, false
	}
	room = s.quorumRoom()
	return room, needed > room
}

// shedPieces disowns the pieces of all running transactions if the log that they keep lacks room. GiveUpOrphans
// then frees the logs, and such a transaction is sent at its commit. The largest transaction is ended if it is to
// blame.
func (s *Shard) shedPieces() {
	s.mu.Lock()
	// A truncation does not divide a transaction that has committed after the first of these pieces either.
	sends, after := len(s.view.sending.attempts) > 0, s.view.keptAfter(s.view.keptAfter(s.view.learned))
	s.mu.Unlock()
	if !sends {
		return
	}
	room, lacks := s.lacksRoom(after, 0)
	if !lacks {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	largest := s.view.sending.disown()
	if largest == nil {
		return
	}
	s.log.Warn("running transactions keep more of the log than a quorum has room for: their pieces are given up", "room", room, "largest", largest.xid,
		"bytes", largest.bytes)
	if largest.bytes > room/blamedParts && !s.cfg.Log.SpareTransactions {
		s.admission.oversized = &OversizedError{Xid: largest.xid, Room: room}
		select {
		case s.set.oversized <- s.admission.oversized:
		default: // its commit is refused all the same
		}
	}
}

// admitFragment counts a payload that was gathered, and returns an *OversizedError if it is a fragment after which
// the log has no room for another. The transaction has committed, so that error takes this database out of
// service.
func (s *Shard) admitFragment(p entry.Payload) error {
	if p.Type != entry.TypeFragment || len(p.Body) == 0 {
		return nil
	}
	f := &s.admission.fragmented
	if p.Fragment == 1 {
		chosen, _ := s.group.Chosen()
		*f = fragmented{attempt: p.Attempt, after: chosen}
		s.mu.Lock()
		blamed := s.admission.oversized
		s.mu.Unlock()
		if blamed != nil && blamed.Xid == p.Header.Xid && !s.Alone() {
			return blamed
		}
	}
	if f.attempt != p.Attempt {
		return nil // the little that follows its pieces
	}
	f.bytes += int64(len(p.Body))
	room, lacks := s.lacksRoom(f.after, s.gathered.bytes)
	if !lacks || f.bytes <= room/blamedParts || s.Alone() { // the only database may as well use the rest of the disks
		return nil
	}
	return &OversizedError{Xid: p.Header.Xid, Room: room}
}
