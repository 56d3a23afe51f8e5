package liveness

import (
	"slices"
	"time"
)

// Proof is one thing that a region proves again and again.
type Proof int

// The proofs. A client's COMMIT needs Flush, Confirmation and LogDisk.
const (
	Login        Proof = iota // the server takes a new connection
	Flush                     // the server flushes its WAL
	Confirmation              // the stream brings new WAL, the log takes its commits, and the sidecar confirms it
	LogDisk                   // the disks of the log and of data_dir complete a flush
	Promotion                 // data_dir takes the file that a promotion writes
	Tablespaces               // the server completes a write in each tablespace of the database
	Proofs                    // their number
)

// String returns the name that the proof has in metrics and logs.
func (p Proof) String() string {
	return [Proofs]string{"login", "flush", "confirmation", "log_disk", "promotion", "tablespaces"}[p]
}

// Evidence is what became known about a proof since the last observation. A higher value outweighs a lower one.
type Evidence uint8

// The kinds of evidence.
const (
	None      Evidence = iota
	Busy               // the server works on the proof, or waits for a processor or for a client's lock
	Suspended          // the proof cannot come at present, for a reason that is no fault of this region
	Advanced           // a part of a large transaction ahead of the proof has got through
	Passed
	Needless // the region has no database in service
	Failed   // for the limit Overdue, the proof has come far more slowly than it would in another region
)

// State is what a region tells the others. Its values travel between regions, and older sidecars send the empty one.
type State string

// The states.
const (
	Steady        State = ""
	Resting       State = "resting"        // its proofs are prompt, but it gave up the lead not long ago
	Recovering    State = "recovering"     // it is slow, and gave up the lead not long ago
	Slow          State = "slow"           // a proof was late not long ago
	ServerStalled State = "server_stalled" // a proof is overdue, and the region still votes
	LogStalled    State = "log_stalled"    // the proof LogDisk is overdue
)

// Stalled reports whether a proof is overdue.
func (s State) Stalled() bool { return s == ServerStalled || s == LogStalled }

// GaveWay reports whether the region is no longer stalled, but gave up the lead not long ago.
func (s State) GaveWay() bool { return s == Resting || s == Recovering }

// Limits are the durations that follow from stall_timeout.
type Limits struct {
	Tick     time.Duration // between two observations
	Interval time.Duration // the age at which a proof is attempted
	Late     time.Duration // a region that waits this long for a proof is slow
	Overdue  time.Duration // and then stalled; the rest of the timeout is for the election and the promotion
	Hopeless time.Duration // a leader that waits this long gives way to a resting region too
	Calm     time.Duration // how long a region counts as slow after a late proof
	Rest     time.Duration // how long a region rests after it gave way
}

// LimitsOf returns the limits for a value of stall_timeout.
func LimitsOf(timeout time.Duration) Limits {
	overdue := timeout * 2 / 3
	return Limits{
		Tick: min(timeout/30, 500*time.Millisecond), Interval: min(timeout*2/15, 2*time.Second),
		Late: timeout * 3 / 10, Overdue: overdue, Hopeless: 4 * overdue, Calm: 2 * timeout, Rest: 40 * timeout,
	}
}

// elapsedMax is the most time that one observation counts. A sidecar that was paused has learned nothing about its server.
const elapsedMax = time.Second

// Monitor follows the proofs of one region. It is not safe for concurrent use.
type Monitor struct {
	limits Limits
	age    [Proofs]time.Duration // since the proof last passed
	waited [Proofs]time.Duration // the part of that time which nothing excuses

	calm    time.Duration // since a proof was last late
	rested  time.Duration // since the region last gave way
	allSlow bool          // the region was stalled as a leader when all that could follow it had given way before
}

// New returns the Monitor of a region that starts, and is steady.
func New(limits Limits) *Monitor {
	return &Monitor{limits: limits, calm: limits.Rest, rested: limits.Rest}
}

// Observe takes the time and the evidence since the last call.
func (m *Monitor) Observe(elapsed time.Duration, evidence [Proofs]Evidence) {
	elapsed = min(elapsed, elapsedMax)
	for p, e := range evidence {
		switch e {
		case None:
			m.age[p] += elapsed
			m.waited[p] += elapsed
		case Busy:
			m.age[p] += elapsed
		case Suspended:
		case Advanced:
			m.age[p] += elapsed
			m.waited[p] = 0
		case Passed, Needless:
			m.age[p], m.waited[p] = 0, 0
		case Failed:
			m.age[p] += elapsed
			m.waited[p] = max(m.waited[p]+elapsed, m.limits.Overdue)
		}
	}
	m.calm += elapsed
	m.rested += elapsed
	if m.longestWait() >= m.limits.Late {
		m.calm = 0
	}
	if m.calm >= m.limits.Rest {
		m.allSlow = false
	}
}

func (m *Monitor) longestWait() time.Duration { return slices.Max(m.waited[:]) }

// Age returns how long ago a proof last passed, without the time in which it was suspended.
func (m *Monitor) Age(p Proof) time.Duration { return m.age[p] }

// Overdue reports whether the region has waited too long for a proof.
func (m *Monitor) Overdue(p Proof) bool { return m.waited[p] >= m.limits.Overdue }

// State returns what the region tells the others.
func (m *Monitor) State() State {
	switch {
	case m.Overdue(LogDisk):
		return LogStalled
	case m.longestWait() >= m.limits.Overdue:
		return ServerStalled
	case m.calm < m.limits.Calm && m.rested < m.limits.Rest:
		return Recovering
	case m.calm < m.limits.Calm:
		return Slow
	case m.rested < m.limits.Rest:
		return Resting
	}
	return Steady
}

// Decide reports whether the region should neither lead nor be elected, and to which other region it leaves the lead.
// others are the states of the regions that could lead, the best first. A region that leads must then step down.
func (m *Monitor) Decide(leads bool, others []State) (successor int, givesWay bool) {
	if !m.State().Stalled() {
		return 0, false
	}
	successor = slices.Index(others, Steady)
	steady := successor >= 0
	if !steady {
		successor = slices.Index(others, Resting)
	}
	if successor < 0 || !leads {
		return max(successor, 0), successor >= 0
	}
	if !steady {
		m.allSlow = true
	}
	if m.allSlow && m.longestWait() < m.limits.Hopeless {
		return 0, false
	}
	m.rested = 0
	return successor, true
}
