package shard

import (
	"time"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// ledger lists one incarnation's commits in the order of the WAL, as PostgreSQL has sent
// them, and says up to which position they may be confirmed. The first guarantee rests on
// it. It only decides; its owner acts.
//
// A position may be confirmed when every commit at or below it is effective or was
// undone, and matches the one in its shard's log; and when sequence marks cover all values
// that were handed out before the position arrived; and when it is vetted.
type ledger struct {
	captured   entry.LSN   // everything up to here was received
	lastCommit time.Time   // when a commit was last received
	pending    []position  // not confirmed yet, in ascending order
	full       bool        // pending is full: later commits are only counted
	capturing  capturing   // the transaction being received
	seen       []entry.LSN // ends of the commits received since the session began, until the check for missing ones
	looking    bool        // seen is being filled

	coverage
	vetting
}

// vetting records up to which arrival no commit has changed roles or settings without a
// majority having the change, or its session being ended.
type vetting struct {
	vets    bool // the server's commits are vetted at all
	vetted  uint64
	reading uint64 // the running round vets arrivals up to here
}

// account is what became of one shard's commits in its log.
type account struct {
	shard *Shard

	effectiveLSN entry.LSN  // every own commit ending at or below it is effective
	own          ownCommits // own effective commits, to recognise redelivered ones
	repaired     entry.LSN  // commits up to here that are not effective were undone

	unproposed bool              // there are captured commits that were not proposed
	uncounted  int               // captured commits that the ledger had no room for
	proposedIn paxosgroup.Ballot // the last term in which a commit was proposed
	proposedAs uint64            // its number in that term
}

// coverage records which positions are covered by sequence marks. Positions are
// numbered as they arrive, and those up to covered need no further sample.
type coverage struct {
	arrivals  uint64
	covered   uint64
	wanted    uint64   // arrivals up to here must be covered even if nothing waits for them
	sampling  uint64   // the running sample covers arrivals up to here
	sequences bool     // there are, or may be, sequences to cover
	ddl       []uint64 // captured commits with DDL that may not be visible yet: about one per session at most
	tracker   *sequence.Tracker
}

// noteDDL records a commit that may have created a sequence.
func (c *coverage) noteDDL(xid uint64) { c.sequences, c.ddl = true, append(c.ddl, xid) }

// capturing is a local commit between its Begin and its position. A large one takes
// time, and leadership may be lost and regained meanwhile.
type capturing struct {
	of        *account // nil: none is being received
	commitLSN entry.LSN
	term      paxosgroup.Ballot // the term in which all of it is proposed; zero: none
	begun     time.Time
	unawaited bool // by its session, because a gateway waits
}

// position is a place in the WAL that has not been confirmed yet.
type position struct {
	lsn     entry.LSN
	of      *account // of a commit, which must itself be effective; nil: only the commits before it must
	arrival uint64
	header  entry.Header // of commits
	checked bool         // found to match the commit in the log
	at      time.Time    // of its arrival
	stamps  *stamps      // nil unless it is a commit that was proposed in this stream

	unawaited bool // by its session, which is one of the sidecar, or of a gateway that waits itself
}

// judgedLSN is the end of the last commit of this shard that is known to be
// effective or undone: the outcome of all commits up to there is known.
func (a *account) judgedLSN() entry.LSN { return max(a.effectiveLSN, a.repaired) }

// begin decides what to do with a shard's transaction that arrives while its commits are
// proposed in the given term (zero: none are). late means that the transaction began to
// write before another region's term, according to the horizon, and ends after it.
func (l *ledger) begin(of *account, b capture.Begin, term paxosgroup.Ballot, horizon uint64) (d capture.Disposition, late bool) {
	l.capturing = capturing{of: of, commitLSN: b.CommitLSN}
	if term.IsZero() || b.CommitLSN < of.judgedLSN() || of.unproposed {
		return capture.Digest, false
	}
	if b.Xid < horizon {
		return capture.Digest, true
	}
	l.capturing.term = term
	return capture.Propose, false
}

// pendingMax bounds the number of unconfirmed commits that are remembered. It exceeds
// the number of slots that may be proposed and not chosen.
const pendingMax = 1 << 17

// add appends a position that has arrived. It is above all earlier ones.
func (l *ledger) add(p position) {
	l.arrivals++
	p.arrival = l.arrivals
	l.captured = max(l.captured, p.lsn)
	if p.of != nil {
		l.capturing, l.lastCommit = capturing{}, p.at
	}
	// Without a quorum, clients that do not wait keep committing. Those commits are not
	// proposed, and the server sends them again before they can be, so it is enough to
	// know that there are more.
	n := len(l.pending)
	l.full = l.full || p.of != nil && p.of.unproposed && n >= pendingMax && l.pending[n-pendingMax].lsn > p.of.judgedLSN()
	if l.full {
		if p.of != nil {
			p.of.uncounted++
		}
		return
	}
	if p.of != nil && l.looking {
		l.seen = append(l.seen, p.lsn)
	}
	// Positions are merged, but not into one that the running sample will cover: that
	// one would then have to wait for the next sample, again and again.
	if last := n - 1; p.of == nil && last >= 0 && l.pending[last].of == nil && l.pending[last].arrival > max(l.sampling, l.reading) {
		l.pending[last].lsn, l.pending[last].arrival = max(p.lsn, l.pending[last].lsn), p.arrival
	} else {
		l.pending = append(l.pending, p)
	}
}

// confirmable returns how many of the pending positions may be confirmed. stranger is a
// commit among them that differs from the one in the log at that place, which means
// that the database is not the one it was.
func (l *ledger) confirmable() (n int, stranger *entry.Header) {
	for ; n < len(l.pending); n++ {
		p := &l.pending[n]
		if of := p.of; of != nil {
			if p.lsn > of.judgedLSN() {
				break
			}
			// Commits recorded as undone are recognised by that record, see package
			// rewind.
			if !p.checked && p.lsn > of.repaired && !of.own.matches(p.header) {
				return n, &p.header
			}
			p.checked = true
		}
		if p.arrival > l.covered && l.sequences {
			break
		}
		if p.arrival > l.vetted && l.vets {
			break
		}
	}
	return n, nil
}

// drop removes the first n pending positions, which are confirmed.
func (l *ledger) drop(n int) { l.pending = append(l.pending[:0], l.pending[n:]...) }

// startOver forgets everything received: a new stream sends everything again that was
// not confirmed.
func (l *ledger) startOver() {
	l.pending, l.seen = l.pending[:0], l.seen[:0]
	l.captured = 0
	l.full = false
	l.capturing = capturing{}
}

// recount is startOver for one shard.
func (a *account) recount() { a.unproposed, a.uncounted = false, 0 }

// unresolved counts a shard's captured commits that are neither effective nor undone,
// including the one being received.
func (l *ledger) unresolved(of *account) int {
	n := 0
	for i := range l.pending {
		if l.pending[i].of == of && l.pending[i].lsn > of.judgedLSN() {
			n++
		}
	}
	if l.capturing.of == of && l.capturing.commitLSN >= of.judgedLSN() {
		n++
	}
	return n + of.uncounted
}

func (s *Shard) unresolved() int { return s.ledger.unresolved(&s.account) }

// firstUnresolved returns the end of the first completely received commit that is
// neither effective nor undone; 0 if there is none.
func (l *ledger) firstUnresolved() entry.LSN {
	for i := range l.pending {
		if of := l.pending[i].of; of != nil && l.pending[i].lsn > of.judgedLSN() {
			return l.pending[i].lsn
		}
	}
	return 0
}
