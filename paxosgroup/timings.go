package paxosgroup

import (
	"fmt"
	"time"
)

// Timings are the part of a Config that may change while a replica runs. No two replicas need
// to agree on them: each grant states how long it lasts.
type Timings struct {
	HeartbeatInterval  time.Duration
	ElectionTimeoutMin time.Duration
	ElectionRoundTrips int
	LeaseDuration      time.Duration
	ClockDriftPPMMax   int64
}

// With returns c with other timings.
func (c Config) With(t Timings) Config {
	c.HeartbeatInterval, c.ElectionTimeoutMin, c.ElectionRoundTrips = t.HeartbeatInterval, t.ElectionTimeoutMin, t.ElectionRoundTrips
	c.LeaseDuration, c.ClockDriftPPMMax = t.LeaseDuration, t.ClockDriftPPMMax
	return c
}

// Validate reports timings that no replica accepts. None of them has a default here.
func (t Timings) Validate() error {
	c := Config{ID: 1}
	c.fillDefaults()
	if err := c.With(t).validate(); err != nil {
		return fmt.Errorf("timings: %w", err)
	}
	return nil
}

// SetTimings changes the timings, which must be valid. Grants that were made or counted keep
// their ends. A longer lease must have been saved for Config.EarlierLease: see Timekeeper.
func (r *Replica) SetTimings(now Instant, t Timings) {
	r.clock(now)
	if r.stage == proposing {
		r.lead.ownGrantEnds, r.lead.lapsesAt = r.ownGrantEnds(), 0
	}
	r.cfg = r.cfg.With(t)
	r.clock(now) // the leader grants itself the new lease, unless its leadership has lapsed by that
}

// Timekeeper orders the steps by which a process changes the timings of its replicas. The process
// keeps one duration on disk, which its next start passes as Config.EarlierLease. That duration
// covers every grant that may be in force, at every moment: it rises before a longer lease is
// granted, and falls only when the longer grants have ended.
//
// The caller takes one step at a time.
type Timekeeper struct {
	inForce   Timings
	saved     time.Duration // the disk has at least this
	grantsEnd Instant       // of those made with earlier timings
}

// NewTimekeeper is for a process that starts with the timings t, has found earlier on its disk, and
// has saved the longer of the two leases.
func NewTimekeeper(now Instant, t Timings, earlier time.Duration) *Timekeeper {
	return &Timekeeper{inForce: t, saved: max(earlier, t.LeaseDuration), grantsEnd: now.Add(earlier)}
}

// TimingStep is what a process does next. The zero value means nothing, until other timings are wanted.
type TimingStep struct {
	Save  time.Duration // write this to disk, and then call Saved
	Apply bool          // set the wanted timings in all replicas, and then call Applied
	Until Instant       // wait, and ask again
}

// Next returns the next step toward the wanted timings.
func (k *Timekeeper) Next(now Instant, wanted Timings) TimingStep {
	switch {
	case wanted.LeaseDuration > k.saved:
		return TimingStep{Save: wanted.LeaseDuration}
	case wanted != k.inForce:
		return TimingStep{Apply: true}
	case k.saved == wanted.LeaseDuration:
		return TimingStep{}
	case now < k.grantsEnd:
		return TimingStep{Until: k.grantsEnd}
	}
	k.saved = wanted.LeaseDuration // a write that fails may have reached the disk
	return TimingStep{Save: k.saved}
}

// Saved reports that a duration is on disk.
func (k *Timekeeper) Saved(d time.Duration) { k.saved = d }

// Applied reports that all replicas have had the timings t since now at the latest.
func (k *Timekeeper) Applied(now Instant, t Timings) {
	k.grantsEnd = max(k.grantsEnd, now.Add(k.inForce.LeaseDuration))
	k.inForce = t
}

// leaseMax bounds the durations that messages state.
const leaseMax = 24 * time.Hour

// renewal returns the interval between requests to a follower that last granted so long a lease;
// granted is 0 if it has granted none. The follower would campaign if its grant ran out in between.
func renewal(interval, granted time.Duration) time.Duration {
	if granted != 0 && granted < 3*interval {
		return granted / 4
	}
	return interval
}
