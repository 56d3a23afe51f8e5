package wait

import (
	"slices"
	"time"

	"quorate/replication/entry"
)

// Answer says when a gateway has handled the request that committed a transaction.
type Answer struct {
	Xid     uint64
	Gateway string // its region
	Remote  bool   // that is not the region of the server

	// The first two times are zero unless the request was nothing but COMMIT. The third is zero too if the
	// request may have done other work after the commit.
	Arrived   time.Time // the request reached the gateway's machine
	Forwarded time.Time // it can have reached the server, at the earliest
	Answered  time.Time // the gateway passed the answer on
}

// Shifted returns the answer with its times by a clock that is ahead by some duration.
func (a Answer) Shifted(ahead time.Duration) Answer {
	for _, t := range []*time.Time{&a.Arrived, &a.Forwarded, &a.Answered} {
		if !t.IsZero() {
			*t = t.Add(ahead)
		}
	}
	return a
}

// Outside is what is known of a wait before the commit's record and after its confirmation, which the stream does not show.
type Outside struct {
	Answer  Answer    // zero: no gateway has reported
	Begun   time.Time // the server began to run COMMIT; zero: that was not seen
	Waiting time.Time // the session was last seen to wait for its standby after the confirmation; zero: it never was
}

// Known reports whether anything outside is known.
func (o *Outside) Known() bool {
	return !o.Answer.Answered.IsZero() || !o.Begun.IsZero() || !o.Waiting.IsZero()
}

// Session is what the server shows of a session whose transaction has written.
type Session struct {
	Committing time.Time // when it began to run COMMIT, by the server's clock; zero: it runs something else
	Waiting    bool      // for its synchronous standby
}

// Sessions are those of one moment, by their transaction ids without the epoch.
type Sessions map[uint32]Session

// Of returns the session of a commit; it is zero if there is none.
func (s Sessions) Of(c *Commit) Session { return s[uint32(c.Header.Xid)] }

// Begun returns when the server began to run a commit's COMMIT, by the sidecar's clock; zero: that is not known.
func (s Sessions) Begun(c *Commit) time.Time {
	begun := s.Of(c).Committing
	if begun.IsZero() {
		return begun
	}
	return c.Committed.Add(begun.Sub(c.Header.CommitTime))
}

// applied says when commits with synchronous_commit = remote_apply were released up to a position.
type applied struct {
	position entry.LSN
	at       time.Time
	slowest  string // the region that they had waited for; empty: they had not waited
}

// Applied notes that commits with synchronous_commit = remote_apply are released up to a position.
func (r *Recorder) Applied(position entry.LSN, slowest string, now time.Time) {
	if n := len(r.applied); n == 0 || r.applied[n-1].position != position {
		r.applied = appendBounded(r.applied, applied{position, now, slowest}, appliedMax)
	}
}

// appliedOf returns the release that first covered a commit; it is zero if none has.
func (r *Recorder) appliedOf(c *Commit) (first applied) {
	for _, a := range slices.Backward(r.applied) {
		if a.position < c.Header.EndLSN {
			break
		}
		first = a
	}
	return first
}

// Surround returns the parts of Explain together with those that precede and follow them.
func (r *Recorder) Surround(parts Parts, c *Commit, o Outside) Parts {
	committed, confirmed := parts[0].From, parts[len(parts)-1].To
	a := o.Answer
	// The gateway's clock is known only roughly, but the request came before the commit, and the answer after it.
	if !a.Answered.IsZero() && a.Answered.Before(confirmed) {
		a = a.Shifted(confirmed.Sub(a.Answered))
	} else if a.Forwarded.After(committed) {
		a = a.Shifted(committed.Sub(a.Forwarded))
	}
	return slices.Concat(r.blameStalls(explainRequest(a, o.Begun, committed)), parts, r.blameStalls(r.explainAnswer(c, a, o.Waiting, confirmed)))
}

// explainRequest divides the time before the commit's record.
func explainRequest(a Answer, begun, committed time.Time) Parts {
	from := a.Arrived
	if from.IsZero() {
		from = begun
	}
	if from.IsZero() || !from.Before(committed) {
		return nil
	}
	d := divider{at: from.Round(0)}
	d.begin(Requesting, committed)
	d.add(a.Forwarded, Gateway, nil)
	d.add(begun, Gateway, nil)
	d.parts.name(Gateway, a.Gateway)
	if a.Remote && begun.IsZero() {
		d.finish(Request)
	} else {
		d.finish(Triggers)
	}
	return d.parts
}

// explainAnswer divides the time after the confirmation.
func (r *Recorder) explainAnswer(c *Commit, a Answer, waiting, confirmed time.Time) Parts {
	released, until := r.appliedOf(c), waiting
	// A session that had its answer before the release, or was last seen long before it, has not waited for it.
	if released.slowest != "" && (released.at.Before(a.Answered) || !waiting.IsZero() && a.Answered.IsZero() && released.at.Sub(waiting) < seenWithin) {
		until = released.at
	}
	if !a.Answered.IsZero() {
		until = earliest(until, a.Answered)
	}
	d := divider{at: confirmed}
	if until.After(d.at) {
		d.begin(Applying, until)
		d.finish(RemoteApply)
		d.parts.name(RemoteApply, released.slowest)
	}
	if a.Answered.After(d.at) {
		d.begin(Answering, a.Answered)
		d.finish(Gateway)
		d.parts.name(Gateway, a.Gateway)
	}
	return d.parts
}

// seenWithin is how long before its release a session that waits is seen for the last time, at most.
const seenWithin = 4 * LookEvery
