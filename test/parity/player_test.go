package parity

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"

	"quorate/test/spelling"
)

// turnsMax ends a try whose sessions keep cancelling each other.
const turnsMax = 1000

// session is the place that a script has reached, which is the same on both servers.
type session struct {
	later       []transaction
	current     transaction
	sent        transaction // These are the statements of the current transaction so far.
	unsent      transaction
	yields      bool // It was cancelled, and begins again when no statement waits.
	overtaken   bool // Another session has committed a schema change since the current transaction began.
	missedBuild bool // A concurrent command has ended since then.
}

func (s *session) last() string { return s.sent[len(s.sent)-1] }

func (s *session) has(statements *regexp.Regexp) bool {
	return slices.ContainsFunc(s.sent, statements.MatchString)
}

var (
	schemaChange      = regexp.MustCompile(`^(/\*.*\*/ )?(CREATE|ALTER|DROP|GRANT|REVOKE|COMMENT|REFRESH) `)
	concurrentCommand = regexp.MustCompile(`(INDEX|TABLE) CONCURRENTLY|CONCURRENTLY$`)
)

// difference is a statement whose outcomes are not as they must be.
type difference struct {
	*player
	session        *session
	plain, quorate outcome
	clue           string // This says where in Quorate's SQL the cause may lie.
	otherCancelled bool   // See cancelsAnother.
}

func (d *difference) String() string {
	return fmt.Sprintf("%s\n  PostgreSQL: %s\n  Quorate: %s%s", d.session.last(), d.plain, d.quorate, d.clue)
}

// isDeadlockOnBoth reports whether one server has noticed a deadlock at once, for which the other needs its timer. That depends
// on whether a lock was among the first sixteen of its transaction.
func (d *difference) isDeadlockOnBoth() bool {
	return d.quorate.result == "40P01" && slices.Contains(d.plain.blockers, d.waiter) || d.plain.result == "40P01" && slices.Contains(d.quorate.blockers, d.waiter)
}

// player plays one try on both servers.
type player struct {
	*world
	try
	sessions   []*session
	waiter     int // This is the session whose statement waits, or nobody.
	transcript []string
	// drawnApart ends the try. An insert of a doomed serializable transaction has failed on both servers, but the fence notices
	// that before the row's number is drawn, and PostgreSQL afterwards. So later rows would get different numbers.
	drawnApart bool
}

const nobody = -1

// play returns the first difference, or nil.
func (p *player) play() *difference {
	p.waiter = nobody
	for _, s := range p.scripts {
		p.sessions = append(p.sessions, &session{later: slices.Clone(s.transactions)})
	}
	r := rand.New(rand.NewPCG(p.seed, 2))
	for range turnsMax {
		var ready []int
		for n := range p.sessions {
			if p.isReady(n) {
				ready = append(ready, n)
			}
		}
		if ready == nil || p.drawnApart {
			break
		}
		if d := p.turn(one(r, ready)); d != nil {
			return d
		}
	}
	return nil
}

// isReady reports whether a session can send a statement. A concurrent command does not begin while another statement waits,
// because it might be cancelled, and could then not be repeated.
func (p *player) isReady(n int) bool {
	switch s := p.sessions[n]; {
	case n == p.waiter:
		return false
	case len(s.unsent) > 0:
		return true
	case len(s.later) == 0:
		return false
	default:
		return p.waiter == nobody || !s.yields && !concurrentCommand.MatchString(s.later[0][0])
	}
}

// turn sends the next statement of a session.
func (p *player) turn(n int) *difference {
	s := p.sessions[n]
	if len(s.unsent) == 0 {
		*s = session{later: s.later[1:], current: s.later[0], unsent: s.later[0]}
	}
	s.sent, s.unsent = append(s.sent, s.unsent[0]), s.unsent[1:]
	p.tally.statements++
	sql := spelling.Style{Seed: p.seed}.Respell(s.last())
	p.plain.start(n, sql)
	p.quorate.start(n, sql)
	waiting, d := p.compare(n)
	// ON ALL TABLES locks them in the order in which the catalog is stored, so each server has other locks while it waits.
	if d == nil && (len(waiting) > 1 || slices.Contains(waiting, n) && strings.Contains(s.last(), " ON ALL TABLES ")) {
		s.later, s.yields = slices.Insert(s.later, 0, s.current), true
		p.plain.cancel(n)
		p.quorate.cancel(n)
		waiting, d = p.compare(n)
	}
	if d != nil {
		return d // Its allowance may depend on the waiter.
	}
	if p.waiter = nobody; len(waiting) > 0 {
		p.waiter = waiting[0]
	}
	return nil
}

// compare looks at the statement of the session whose turn it is, and at the one that has been waiting. It returns those that wait now.
func (p *player) compare(n int) (waiting []int, _ *difference) {
	plain, quorate := p.plain.settle(), p.quorate.settle()
	for _, m := range []int{n, p.waiter} {
		if m == nobody {
			continue
		}
		s, o := p.sessions[m], quorate[m]
		if m == n || !o.waits() {
			p.transcript = append(p.transcript, fmt.Sprintf("%d: %s  -- %s", m, s.last(), o))
		}
		cancelled := s.yields && o.result == "57014"
		if o.result != plain[m].result || o.err != nil && !cancelled && p.layout.isIndependent() {
			d := &difference{player: p, session: s, plain: plain[m], quorate: o, clue: p.quorate.clue(m, o)}
			d.otherCancelled = d.cancelsAnother()
			return nil, d
		}
		if !o.waits() && concurrentCommand.MatchString(s.last()) {
			for _, other := range p.sessions {
				other.missedBuild = true
			}
		}
		switch {
		case o.waits():
			waiting = append(waiting, m)
			if m == n {
				p.tally.waits++
			}
		case o.err != nil:
			p.tally.errors++
			p.drawnApart = p.drawnApart || o.result == "40001" && strings.HasPrefix(s.last(), "INSERT INTO entry") && strings.Contains(o.err.Where, "quorate_fence.fence(")
			if s.unsent = nil; p.plain.clients[m].conn.TxStatus() != 'I' {
				s.unsent = transaction{"ROLLBACK"}
			}
		case len(s.unsent) == 0 && s.last() != "ROLLBACK" && s.has(schemaChange):
			for _, other := range p.sessions {
				other.overtaken = true
			}
		}
	}
	return waiting, nil
}

// report describes a difference, with all that has led to it.
func (d *difference) report() string {
	return fmt.Sprintf("%s: %s\nto repeat it: go test -count=1 -v ./test/parity -run '^TestParity$' -parity.seed=%d -parity.seeds=1\nsetup: %s\n%s",
		d.try, d, d.seed, strings.Join(d.setup, "; "), strings.Join(d.transcript, "\n"))
}
