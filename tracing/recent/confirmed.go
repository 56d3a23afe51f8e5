package recent

import (
	"cmp"
	"time"

	"quorate/paxosgroup"
	"quorate/tracing/wait"
)

// Explanation is the main cause of a commit's wait.
type Explanation struct {
	CauseTook time.Duration
	BehindXid uint64 // the transaction that is the cause; 0: none is
	Region    string // the region that is the cause; empty: none is known to be
	Cause     wait.Cause
	Traced    bool // this region has exported the span commit
}

// ExplanationOf sums up the parts of a wait.
func ExplanationOf(parts wait.Parts, traced bool) Explanation {
	main := parts.Main()
	return Explanation{CauseTook: parts.Took(main.Cause), BehindXid: main.Behind.Header.Xid, Region: main.Region, Cause: main.Cause, Traced: traced}
}

// Wait returns how long the commit's client waited, and whether this region has seen the end of that.
func (c *Commit) Wait() (time.Duration, bool) {
	end := c.returned()
	return time.Duration(max(end-cmp.Or(c.at[Requested], c.at[Committed]), 0)), end != 0
}

func (c *Commit) returned() int64 { return max(c.at[Confirmed], c.at[Returned], c.at[Answered]) }

// Confirmed notes the times of a commit of this region's own database, when PostgreSQL is told that it may return
// from COMMIT. It returns when the commit was known to be effective, and false if the commit is not remembered
// or was confirmed before.
func (c *Commits) Confirmed(slot paxosgroup.Slot, commit *wait.Commit) (chosen time.Time, first bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.of(slot)
	if r.Slot != slot || r.EndLSN != commit.Header.EndLSN || r.at[Confirmed] != 0 {
		return time.Time{}, false
	}
	r.note(Committed, commit.Committed)
	r.note(Received, commit.Received)
	r.note(Captured, commit.Captured)
	r.note(Proposed, commit.Proposed)
	r.note(Confirmed, commit.Confirmed)
	c.confirmed = max(c.confirmed, slot)
	chosen, _ = r.At(Chosen)
	return chosen, true
}

// Explained notes the main cause of a confirmed commit's wait.
func (c *Commits) Explained(slot paxosgroup.Slot, e Explanation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.of(slot); r.Slot == slot {
		r.Explanation = e
	}
}

// Surrounded notes the whole wait of a confirmed commit, which may begin before its record and end after its confirmation.
func (c *Commits) Surrounded(slot paxosgroup.Slot, begun, ended time.Time, e Explanation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.of(slot)
	if r.Slot != slot {
		return
	}
	if begun.UnixNano() < r.at[Committed] {
		r.note(Requested, begun)
	}
	if ended.UnixNano() > r.at[Confirmed] {
		r.note(Returned, ended)
	}
	r.Explanation = e
}

// Answered notes the wait of a commit whose leader was lost, and whose client this region's gateway has answered.
func (c *Commits) Answered(slot paxosgroup.Slot, committed, answered time.Time, e Explanation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.of(slot); r.Slot == slot {
		r.note(Committed, committed)
		r.note(Answered, answered)
		r.Explanation = e
		c.confirmed = max(c.confirmed, slot)
	}
}

// Confirmation is a commit that this region has confirmed or answered, so that it has returned to its client.
type Confirmation struct {
	Slot    paxosgroup.Slot
	At      time.Time
	Latency time.Duration // the client's wait
}

// ConfirmedSince calls visit for the commits that were confirmed at or after a time, newest
// first. It returns false if some of them may be forgotten already.
func (c *Commits) ConfirmedSince(since time.Time, visit func(Confirmation)) (complete bool) {
	c.mu.Lock()
	slot, old := c.confirmed, c.old
	c.mu.Unlock()
	var found []Confirmation
	for forgotten := false; slot > old && !forgotten; {
		found = found[:0]
		c.mu.Lock() // for one part at a time: commits wait for it
		for n := 0; n < partSize && slot > old; n, slot = n+1, slot-1 {
			r := c.of(slot)
			if forgotten = r.Slot > slot; forgotten {
				break
			}
			at := r.returned()
			if r.Slot < slot || at == 0 {
				continue
			}
			if at < since.UnixNano() {
				old = slot // nothing before it is wanted
				break
			}
			latency, _ := r.Wait()
			found = append(found, Confirmation{slot, time.Unix(0, at), latency})
		}
		c.mu.Unlock()
		for _, f := range found {
			visit(f)
		}
	}
	return slot <= old
}

// ForgottenSince returns for how long after a time commits were confirmed that have lost their place to newer ones, or
// may have been confirmed before a restart.
func (c *Commits) ForgottenSince(since time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.forgotten == 0 {
		return 0
	}
	return max(time.Unix(0, c.forgotten).Sub(since), 0)
}
