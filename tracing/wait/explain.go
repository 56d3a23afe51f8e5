package wait

import (
	"slices"
	"time"
)

// Explain appends the parts of a commit's wait up to its confirmation to an empty list. Every stage has at least one part.
func (r *Recorder) Explain(parts Parts, c *Commit) Parts {
	d := divider{parts: parts, at: c.Committed.Round(0)}
	received := earliest(c.Received, c.Confirmed)
	captured := earliest(c.Captured, c.Confirmed)
	chosen := earliest(c.Chosen, c.Confirmed)

	d.begin(InServer, received)
	r.explainServer(&d, c)
	d.finish(Sidecar)

	d.begin(Capturing, captured)
	if c.Merged.After(d.at) {
		running := r.explainByOtherTransactions(&d, c)
		d.add(c.Merged, Decoder, running)
	}
	d.finish(OwnSize)

	// A proposal waits only while the log has no room for more entries that are not chosen.
	d.begin(Proposing, earliest(c.Proposed, chosen))
	r.explainByEarlierEntries(&d, c)
	d.finish(Sidecar)

	d.begin(Choosing, chosen)
	if c.Reelected {
		d.finish(Election)
	} else {
		r.explainByEarlierEntries(&d, c)
		d.finish(Quorum)
	}

	d.begin(Releasing, c.Confirmed)
	r.explainRelease(&d, c)
	d.finish(Sidecar)
	return r.blameStalls(d.parts)
}

// explainServer divides the time until the server sent the commit.
func (r *Recorder) explainServer(d *divider, c *Commit) {
	if r.termOpened.After(d.at) && r.termOpened.Before(d.end) {
		d.add(r.termOpened, Election, nil)
	}
	if r.streamOpened.Before(d.end) {
		d.add(r.streamOpened, Reconnection, nil)
	}
	unflushed, flushed := r.flushOf(c)
	d.add(unflushed, Flush, nil)
	running := r.explainByOtherTransactions(d, c)
	switch {
	case running != nil:
		d.add(c.Sent, Decoder, running)
	case flushed.IsZero():
		d.add(c.Sent, Server, nil)
	default:
		d.add(earliest(flushed, c.Sent), Server, nil)
		d.add(c.Sent, Decoder, nil)
	}
}

// explainByOtherTransactions blames a large earlier commit for as long as that was being captured. It returns the largest
// transaction that was sent while it ran in the rest of the stage; nil if none was.
func (r *Recorder) explainByOtherTransactions(d *divider, c *Commit) (running *Commit) {
	if earlier := r.largest(func(l *Commit) bool { return l.precedes(c) && l.Captured.After(d.at) }); earlier != nil {
		d.add(earlier.Captured, EarlierCommit, earlier)
	}
	return r.largest(func(l *Commit) bool {
		return l != c && !l.precedes(c) && l.Pieces.Last.After(d.at) && l.Pieces.First.Before(d.end)
	})
}

// flushOf returns when a commit's record was last seen not to be on disk, and when it was first seen to be there.
// A time is zero if that was never seen.
func (r *Recorder) flushOf(c *Commit) (unflushed, flushed time.Time) {
	for _, f := range slices.Backward(r.flushes) {
		if f.position < c.Header.EndLSN {
			return f.last, flushed
		}
		flushed = f.first
	}
	return time.Time{}, flushed
}

// explainByEarlierEntries blames a large earlier commit for as long as that was not chosen itself.
func (r *Recorder) explainByEarlierEntries(d *divider, c *Commit) {
	if earlier := r.largest(func(l *Commit) bool { return l.precedes(c) && l.Chosen.After(d.at) }); earlier != nil {
		d.add(earlier.Chosen, EarlierCommit, earlier)
	}
}

// explainRelease divides the time after the commit was chosen by what held up the confirmations.
func (r *Recorder) explainRelease(d *divider, c *Commit) {
	first := len(r.holds)
	for first > 0 && r.holds[first-1].since.After(d.at) {
		first--
	}
	if first == 0 && len(r.holds) > 0 {
		d.add(r.holds[0].since, Unexplained, nil) // the holds until then are forgotten
	}
	for i := max(first-1, 0); i < len(r.holds); i++ {
		h, until := r.holds[i], d.end
		if i+1 < len(r.holds) {
			until = r.holds[i+1].since
		}
		if h.cause == Unexplained || h.cause == EarlierCommit && h.commit == c {
			d.add(until, Sidecar, nil)
		} else {
			d.add(until, h.cause, h.commit)
		}
	}
}

// largest returns the largest of the large transactions that match; nil if none does.
func (r *Recorder) largest(matches func(*Commit) bool) (found *Commit) {
	for _, l := range r.large {
		if matches(l) && (found == nil || l.Header.BodyBytes > found.Header.BodyBytes) {
			found = l
		}
	}
	return found
}

// divider appends parts that follow each other without a gap.
type divider struct {
	parts Parts
	stage Stage
	at    time.Time // the end of the last part
	end   time.Time // of the stage

	behindFor time.Duration // how much of the last part is due to the transaction that it names
}

// begin starts a stage. Times lose their monotonic reading, because some have none, and spans show the wall clock.
func (d *divider) begin(stage Stage, end time.Time) {
	d.stage, d.end = stage, end.Round(0)
	if d.end.Before(d.at) {
		d.end = d.at
	}
}

// add gives the time until a moment to a cause, as far as that time is within the stage and has no cause yet. A part
// with the same cause as the last one extends that, which then names the transaction that has held it up longest.
func (d *divider) add(until time.Time, cause Cause, behind *Commit) {
	until = earliest(until.Round(0), d.end)
	if !until.After(d.at) {
		return
	}
	if !d.continues() || d.parts[len(d.parts)-1].Cause != cause {
		d.parts, d.behindFor = append(d.parts, Part{Stage: d.stage, From: d.at, Cause: cause}), 0
	}
	last := &d.parts[len(d.parts)-1]
	if took := until.Sub(d.at); behind != nil && took > d.behindFor {
		last.Behind, d.behindFor = behind.Transaction, took
	}
	last.To, d.at = until, until
}

// finish gives the rest of the stage to a cause.
func (d *divider) finish(cause Cause) {
	d.add(d.end, cause, nil)
	if !d.continues() {
		d.parts = append(d.parts, Part{Stage: d.stage, From: d.at, To: d.at, Cause: cause})
	}
}

// continues reports whether the stage has a part already.
func (d *divider) continues() bool {
	return len(d.parts) > 0 && d.parts[len(d.parts)-1].Stage == d.stage
}

func earliest(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
