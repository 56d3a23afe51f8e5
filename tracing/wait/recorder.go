package wait

import (
	"slices"
	"time"

	"quorate/replication/entry"
)

// Bounds of a Recorder's memory.
const (
	largeMax   = 32
	holdsMax   = 256
	flushesMax = 2048
	appliedMax = 2048
	stallsMax  = 64
)

// Recorder remembers what has kept a region's commits waiting lately. The zero value is ready for use.
type Recorder struct {
	streamOpened time.Time
	termOpened   time.Time
	large        []*Commit // the one that was last heard of comes last
	holds        []hold    // oldest first
	flushes      []flush   // oldest first
	applied      []applied // oldest first
	stalls       []stall   // oldest first
	ran          time.Time // see Running
}

// hold is why the oldest unconfirmed position of the WAL could not be confirmed, from a time until the next hold.
type hold struct {
	since  time.Time
	cause  Cause
	commit *Commit // of EarlierCommit
}

// flush says that the server's WAL was seen to be on disk up to a position, and no further, between two times.
type flush struct {
	position    entry.LSN
	first, last time.Time
}

// appendBounded drops the older half of a list that is full.
func appendBounded[T any](list []T, element T, bound int) []T {
	if len(list) >= bound {
		list = slices.Delete(list, 0, bound/2)
	}
	return append(list, element)
}

// StreamOpened notes that the server has begun to send its commits again.
func (r *Recorder) StreamOpened(now time.Time) { r.streamOpened = now }

// TermOpened notes that a term of this region has begun.
func (r *Recorder) TermOpened(now time.Time) { r.termOpened = now }

// Flushed notes the server's answer to the question how far its WAL is on disk.
func (r *Recorder) Flushed(position entry.LSN, asked, answered time.Time) {
	if n := len(r.flushes); n > 0 && r.flushes[n-1].position == position {
		r.flushes[n-1].last = asked
		return
	}
	r.flushes = appendBounded(r.flushes, flush{position, answered, asked}, flushesMax)
}

// Piece notes that a piece of a running transaction was proposed.
func (r *Recorder) Piece(p *entry.Payload, now time.Time) {
	running := r.takeRunning(p.Header.Xid)
	if running == nil || p.Fragment == 1 {
		running = &Commit{Pieces: Pieces{First: now}}
		running.Header = entry.Header{Xid: p.Header.Xid, Database: p.Header.Database}
	}
	running.Pieces.Count++
	running.Pieces.Bytes += uint64(len(p.Body))
	running.Pieces.Last = now
	running.Header.BodyBytes = running.Pieces.Bytes
	running.Header.Changes += p.Header.Changes
	r.large = appendBounded(r.large, running, largeMax)
}

// Braked notes that the brake was applied to some running transactions between two times.
func (r *Recorder) Braked(xids []uint64, from, to time.Time, paceOf string) {
	for _, c := range r.large {
		if brake := &c.Pieces.Brake; c.Header.EndLSN == 0 && slices.Contains(xids, c.Header.Xid) {
			if brake.First.IsZero() {
				brake.First = from
			}
			brake.Took, brake.PaceOf = brake.Took+to.Sub(from), paceOf
		}
	}
}

// takeRunning removes a running transaction from the large ones; nil: it is not among them.
func (r *Recorder) takeRunning(xid uint64) *Commit {
	i := slices.IndexFunc(r.large, func(c *Commit) bool { return c.Header.Xid == xid && c.Header.EndLSN == 0 })
	if i < 0 {
		return nil
	}
	running := r.large[i]
	r.large = slices.Delete(r.large, i, i+1)
	return running
}

// Captured notes a commit that the sidecar has received completely, and gives it its pieces. The Recorder may
// keep the commit, and reads the times that its owner fills in later.
func (r *Recorder) Captured(c *Commit) {
	if running := r.takeRunning(c.Header.Xid); running != nil {
		c.Pieces = running.Pieces
		brake := &c.Pieces.Brake // It stays applied until the decoder has reached the commit.
		brake.Took = max(min(brake.Took, c.Committed.Sub(brake.First)), 0)
	}
	if c.large() {
		r.large = appendBounded(r.large, c, largeMax)
	}
}

// Holds reports whether the last call of Hold had these arguments. Callers use it to avoid reading the clock.
func (r *Recorder) Holds(cause Cause, commit *Commit) bool {
	n := len(r.holds)
	return n > 0 && r.holds[n-1].cause == cause && r.holds[n-1].commit == commit
}

// Hold notes why nothing more can be confirmed from now on. The cause EarlierCommit comes with that commit.
func (r *Recorder) Hold(cause Cause, commit *Commit, now time.Time) {
	r.holds = appendBounded(r.holds, hold{now, cause, commit}, holdsMax)
}
