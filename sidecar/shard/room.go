package shard

import (
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
)

// If an unfinished transaction fills the logs of a quorum, no entry can end it, and no log can be truncated. So
// each region tells the others the room of its log, and the leader proposes no more of a transaction than a quorum
// has room for. It compares sizes and not free space, so that answers which are a second old are good enough.

const (
	// countsWhileSilent is how long the room of a region counts after it has missed an answer.
	countsWhileSilent = 5 * time.Second
	// A transaction is blamed for a lack of room if its own bytes are more than one of so many parts of the room.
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

// Oversized has the last running transaction that is to be ended.
func (set *Set) Oversized() <-chan *OversizedError { return set.oversized }

// checkRoom renews what the other regions are told. Other commits make the log of an idle transaction grow, so it
// also looks at the pieces.
func (s *Shard) checkRoom(now time.Time) {
	if chosen, _ := s.group.Chosen(); s.space.renewRoom(chosen, now) {
		s.shedPieces()
	}
}

// quorumRoom returns the room that enough of the voters have which answer, both to choose an entry and to elect a leader.
// If they are too few, the last answers of the others count too: a region may store entries although it answers late.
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
// then frees the logs, and such a transaction is sent at its commit. The largest is ended if it is to blame.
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
	s.log.Warn("running transactions keep more of the log than a quorum has room for: their pieces are given up", "room", room, "largest", largest.xid, "bytes", largest.bytes)
	if largest.bytes > room/blamedParts && !s.cfg.Log.SpareTransactions {
		s.admission.oversized = &OversizedError{Xid: largest.xid, Room: room}
		select {
		case s.set.oversized <- s.admission.oversized:
		default: // its commit is refused all the same
		}
	}
}

// admitFragment counts a payload that was gathered, and returns an *OversizedError if it is a fragment that no
// further one may follow. The transaction has committed, so that error takes this database out of service.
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
