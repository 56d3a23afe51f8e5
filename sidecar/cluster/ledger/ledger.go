package ledger

import (
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Ledger lists one incarnation's commits in the order of the WAL, as PostgreSQL has sent
// them. N is what the owner notes with each position; the ledger does not read it.
type Ledger[N any] struct {
	Captured   entry.LSN     // everything up to here was received
	LastCommit time.Time     // when a commit was last received
	Pending    []Position[N] // not confirmed yet, in ascending order
	Full       bool          // Pending is full: later commits are only counted
	Capturing  Capturing     // the transaction being received
	Seen       []entry.LSN   // ends of the commits received since the session began, until the check for missing ones
	Looking    bool          // Seen is being filled

	Arrivals  uint64 // positions are numbered as they arrive
	Sampling  uint64 // a running sample of sequences covers arrivals up to here
	DDLCount  uint64 // how many captured commits have had DDL
	Vetting   Vetting
	coverages map[entry.Database]*Coverage
}

// Vetting records up to which arrival no commit has changed roles or settings without a
// majority having the change, or its session being ended.
type Vetting struct {
	Needed  bool // the server's commits are vetted at all
	Vetted  uint64
	Reading uint64 // the running round vets arrivals up to here
}

// Commit identifies a local transaction when its first message arrives.
type Commit struct {
	Xid  uint64
	LSN  entry.LSN // the beginning of its commit record
	Time time.Time
}

// Capturing is a local commit between its Begin and its position. A large one takes
// time, and leadership may be lost and regained meanwhile.
type Capturing struct {
	Of        *Account // nil: none is being received
	LSN       entry.LSN
	Term      paxosgroup.Ballot // the term in which all of it is proposed; zero: none
	Unawaited bool              // by its session, because a gateway waits
}

// Position is a place in the WAL that has not been confirmed yet.
type Position[N any] struct {
	LSN       entry.LSN
	Of        *Account     // of a commit, which must itself be effective; nil: only the commits before it must
	Header    entry.Header // of a commit
	At        time.Time    // of its arrival
	Unawaited bool         // by its session, which is one of the sidecar, or of a gateway that waits itself
	Checked   bool         // found to match the commit in the log
	Note      N

	arrival uint64
}

// Unresolved reports whether the position is a commit that is neither effective nor undone.
func (p *Position[N]) Unresolved() bool { return p.Of != nil && p.LSN > p.Of.Judged() }

// Verdict says what to do with a transaction that arrives.
type Verdict uint8

// The verdicts.
const (
	Propose Verdict = iota + 1
	Digest          // the log has it, or it may not be proposed at present: only its header is needed
	Late            // as Digest, and divergent: it began to write before another region's term, and ended after it
)

// Begin judges a transaction of a log whose commits are proposed in the given term (zero: in
// none). horizon is the first transaction id after the last term of another region.
func (l *Ledger[N]) Begin(of *Account, c Commit, term paxosgroup.Ballot, horizon uint64) Verdict {
	l.Capturing = Capturing{Of: of, LSN: c.LSN}
	if term.IsZero() || c.LSN < of.Judged() || of.Unproposed {
		return Digest
	}
	if c.Xid < horizon {
		return Late
	}
	l.Capturing.Term = term
	return Propose
}

// Digested adds the transaction being received, which is not proposed. It reports whether the
// log lacks that commit: then no later one of that log is proposed until the stream starts over.
func (l *Ledger[N]) Digested(h entry.Header, at time.Time) (missing bool) {
	of := l.Capturing.Of
	if missing = h.EndLSN > of.Judged(); missing {
		of.Unproposed = true
	}
	l.Add(Position[N]{LSN: h.EndLSN, Of: of, Header: h, At: at})
	return missing
}

// PendingMax bounds the number of unconfirmed commits that are remembered. It exceeds
// the number of slots that may be proposed and not chosen.
const PendingMax = 1 << 17

// Add appends a position that has arrived. It is above all earlier ones.
func (l *Ledger[N]) Add(p Position[N]) {
	l.Arrivals++
	p.arrival = l.Arrivals
	l.Captured = max(l.Captured, p.LSN)
	if p.Of != nil {
		l.Capturing, l.LastCommit = Capturing{}, p.At
	}
	// Without a quorum, clients that do not wait keep committing. Those commits are not
	// proposed, and the server sends them again before they can be, so it is enough to
	// know that there are more.
	n := len(l.Pending)
	l.Full = l.Full || p.Of != nil && p.Of.Unproposed && n >= PendingMax && l.Pending[n-PendingMax].LSN > p.Of.Judged()
	if l.Full {
		if p.Of != nil {
			p.Of.uncounted++
		}
		return
	}
	if p.Of != nil && l.Looking {
		l.Seen = append(l.Seen, p.LSN)
	}
	// Positions are merged, but not into one that the running sample will cover: that
	// one would then have to wait for the next sample, again and again.
	if last := n - 1; p.Of == nil && last >= 0 && l.Pending[last].Of == nil && l.Pending[last].arrival > max(l.Sampling, l.Vetting.Reading) {
		l.Pending[last].LSN, l.Pending[last].arrival = max(p.LSN, l.Pending[last].LSN), p.arrival
	} else {
		l.Pending = append(l.Pending, p)
	}
}

// Confirmable returns how many of the pending positions may be confirmed. stranger is a
// commit among them that differs from the one in the log at that place, which means
// that the database is not the one it was.
func (l *Ledger[N]) Confirmable() (n int, stranger *entry.Header) {
	for covered := l.covered(); n < len(l.Pending); n++ {
		p := &l.Pending[n]
		if of := p.Of; of != nil {
			if p.LSN > of.Judged() {
				break
			}
			// Commits recorded as undone are recognised by that record, see package
			// rewind.
			if !p.Checked && p.LSN > of.Repaired && !of.Own.Matches(p.Header) {
				return n, &p.Header
			}
			p.Checked = true
		}
		if p.arrival > covered {
			break
		}
		if p.arrival > l.Vetting.Vetted && l.Vetting.Needed {
			break
		}
	}
	return n, nil
}

// CommitsTo returns the transactions of the pending commits up to a position. only says that nothing else keeps that
// position from being confirmed: it has arrived, and sequences and roles are settled up to there.
func (l *Ledger[N]) CommitsTo(end entry.LSN) (xids []uint64, only bool) {
	if l.Captured < end || l.Full {
		return nil, false
	}
	covered := l.covered()
	for i := range l.Pending {
		p := &l.Pending[i]
		if p.arrival > covered || l.Vetting.Needed && p.arrival > l.Vetting.Vetted {
			return nil, false
		}
		if p.Of != nil {
			xids = append(xids, p.Header.Xid)
		}
		if p.LSN >= end {
			break
		}
	}
	return xids, true
}

// Obstacle is what keeps a position from being confirmed.
type Obstacle uint8

// The obstacles, in the order in which Confirmable meets them.
const (
	NoObstacle   Obstacle = iota
	NotEffective          // the position is a commit whose outcome is not known
	NotCovered            // by sequence marks
	NotVetted             // for changes of roles
)

// Obstacle returns what the first pending position waits for, and with it all later ones.
func (l *Ledger[N]) Obstacle() Obstacle {
	if len(l.Pending) == 0 {
		return NoObstacle
	}
	switch first := &l.Pending[0]; {
	case first.Unresolved():
		return NotEffective
	case first.arrival > l.covered():
		return NotCovered
	case l.Vetting.Needed && first.arrival > l.Vetting.Vetted:
		return NotVetted
	}
	return NoObstacle
}

// Drop removes the first n pending positions, which are confirmed.
func (l *Ledger[N]) Drop(n int) { l.Pending = append(l.Pending[:0], l.Pending[n:]...) }

// StartOver forgets everything received: a new stream sends everything again that was
// not confirmed. The owner also calls StartOver of each account.
func (l *Ledger[N]) StartOver() {
	l.Pending, l.Seen = l.Pending[:0], l.Seen[:0]
	l.Captured = 0
	l.Full = false
	l.Capturing = Capturing{}
}

// Unresolved counts a log's captured commits that are neither effective nor undone,
// including the one being received.
func (l *Ledger[N]) Unresolved(of *Account) int {
	n := 0
	for i := range l.Pending {
		if l.Pending[i].Of == of && l.Pending[i].Unresolved() {
			n++
		}
	}
	if l.Capturing.Of == of && l.Capturing.LSN >= of.Judged() {
		n++
	}
	return n + of.uncounted
}

// FirstUnresolved returns the end of the first completely received commit that is
// neither effective nor undone; 0 if there is none.
func (l *Ledger[N]) FirstUnresolved() entry.LSN {
	for i := range l.Pending {
		if l.Pending[i].Unresolved() {
			return l.Pending[i].LSN
		}
	}
	return 0
}

// Drained reports whether everything up to end is confirmed, and all captured commits of a log
// are effective.
func (l *Ledger[N]) Drained(of *Account, end entry.LSN) bool {
	return l.Captured >= end && l.Unresolved(of) == 0 && (len(l.Pending) == 0 || l.Pending[0].LSN > end)
}
