package shard

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/tick"
	"quorate/tracing"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// A client's wait may go on after the confirmation: in its gateway, or for remote_apply_regions. Such a wait stays
// open until its end is known, and is measured then.

const (
	// openMax bounds the open waits. Further ones are measured at their confirmation.
	openMax = 1 << 14
	// A wait whose end nobody reports is measured after one of these times. Without tracing that is the usual case,
	// because gateways report only slow requests.
	openTraced   = time.Minute
	openUntraced = 5 * time.Second
	// releasedWithin is how long the server may take to let a COMMIT return that the sidecar has confirmed.
	releasedWithin = 10 * time.Millisecond
)

// confirmedWait is the wait of a commit that this region has confirmed.
type confirmedWait struct {
	shard   *Shard
	stamps  *Stamps
	slot    paxosgroup.Slot
	commit  tracing.Commit // zero without tracing
	parts   wait.Parts     // up to the confirmation; nil: the commit was not traced then
	outside wait.Outside
}

// throughGateway reports whether a gateway reports the end of the wait.
func (w *confirmedWait) throughGateway() bool { return w.stamps.Header.Tag != 0 }

// mayGoOn reports whether the wait may go on after the confirmation, and this region can learn how long.
func (w *confirmedWait) mayGoOn() bool {
	return w.throughGateway() || w.shard.set.tracer != nil && len(w.shard.cfg.Current().RemoteApplyRegions) > 0
}

// keepOpen reports false if there is no room for the wait. The caller holds mu.
func (set *Set) keepOpen(w confirmedWait) bool {
	open := set.waits.open
	if len(open) >= openMax {
		return false
	}
	if open[w.stamps.Header.Xid] = &w; len(open) == 1 {
		select {
		case set.waits.opened <- struct{}{}:
		default:
		}
	}
	return true
}

// closeWait measures an open wait. The caller holds mu.
func (set *Set) closeWait(w *confirmedWait) {
	delete(set.waits.open, w.stamps.Header.Xid)
	w.measure()
}

// Answered takes a gateway's report on commits of this region.
func (set *Set) Answered(answers []wait.Answer) {
	for some := range slices.Chunk(answers, 64) { // Commits wait for mu meanwhile.
		set.mu.Lock()
		for _, a := range some {
			if w := set.waits.open[a.Xid]; w != nil {
				w.outside.Answer = a
				set.closeWait(w)
			} else if took := a.Answered.Sub(a.Arrived); !a.Arrived.IsZero() && took >= openUntraced {
				set.waits.seconds.Observe(took.Seconds()) // It was counted as a short wait. Counting it twice is the smaller error.
			}
		}
		set.mu.Unlock()
	}
}

// SawSessions takes what the server has shown of its sessions after a time. The caller holds mu.
func (set *Set) SawSessions(sessions wait.Sessions, asked time.Time) {
	set.waits.sessions = sessions
	if len(set.cfg.Current().RemoteApplyRegions) == 0 {
		return
	}
	for _, w := range set.waits.open {
		switch c := &w.stamps.Commit; {
		case asked.Sub(c.Confirmed) < releasedWithin:
		case sessions.Of(c).Waiting:
			w.outside.Waiting = asked
		case !w.throughGateway():
			set.closeWait(w)
		}
	}
}

// expireWaits measures the waits that have been open for too long, until ctx ends.
func (set *Set) expireWaits(ctx context.Context) error {
	longest := openUntraced
	if set.tracer != nil {
		longest = openTraced
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-set.waits.opened:
		}
		for left := true; left && tick.Wait(ctx, 2*tick.Idle) == nil; {
			set.mu.Lock()
			oldest := time.Now().Add(-longest)
			for _, w := range set.waits.open {
				if w.stamps.Confirmed.Before(oldest) && w.outside.Waiting.Before(oldest) {
					set.closeWait(w)
				}
			}
			left = len(set.waits.open) > 0
			set.mu.Unlock()
		}
	}
}

// measure counts a wait that has ended, and queues its spans. The caller holds mu.
func (w *confirmedWait) measure() {
	s, c := w.shard, &w.stamps.Commit
	waits, waited := &s.set.waits, c.Wait()
	if w.outside.Known() {
		if w.parts == nil {
			w.parts = waits.recorder.Explain(nil, c)
		}
		w.parts = waits.recorder.Surround(w.parts, c, w.outside)
		begun, ended := w.parts[0].From, w.parts[len(w.parts)-1].To
		waited = ended.Sub(begun)
		c.Traced = c.Traced || s.set.tracer.AdmitSlow(w.commit, waited, time.Now())
		s.commits.recent.Surrounded(w.slot, begun, ended, recent.ExplanationOf(w.parts, c.Traced))
	}
	waits.seconds.Observe(waited.Seconds())
	if c.Traced {
		s.commits.queueSpans(w.commit, tracing.Wait{Parts: w.parts, Pieces: c.Pieces, Deposed: w.mayBeAnsweredElsewhere()})
	}
}

// mayBeAnsweredElsewhere reports whether the gateway may have lost the answer, and found the commit in the log of the next leader.
func (w *confirmedWait) mayBeAnsweredElsewhere() bool {
	if !w.throughGateway() || w.outside.Answer.Xid != 0 {
		return false
	}
	st := w.shard.group.Status()
	return st.Ballot != w.stamps.term || st.LeaseUntil < w.shard.set.now()
}
