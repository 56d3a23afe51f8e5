package capture

import "quorate/replication/entry"

const (
	// stepsMax bounds the steps of a transaction. The server needs several times as much memory for as many subtransactions.
	stepsMax = 1 << 21
	// messagesPerLookup is how many messages may wait for the lookup of their subtransactions, which delays other commits.
	messagesPerLookup = 256
)

// step is a run of changes that one subtransaction has made in a running transaction.
type step struct {
	xid     uint64    // of the subtransaction; 0: not known yet
	message entry.LSN // then the step is the logical message that ends here
	before  entry.Place
	state   *transaction // before it; steps share equal ones
}

// steps are the places to which a running transaction can be rolled back.
type steps struct {
	all     []step
	unknown int // how many have no xid
	known   int // so many of the first have one
}

// continues reports whether a change of a subtransaction belongs to the last step.
func (s *steps) continues(xid uint64) bool { return len(s.all) > 0 && s.all[len(s.all)-1].xid == xid }

func (s *steps) add(next step, state transaction) {
	state.relation = 0 // only a short cut
	if n := len(s.all); n > 0 && *s.all[n-1].state == state {
		next.state = s.all[n-1].state
	} else {
		next.state = &state
	}
	if next.xid == 0 {
		s.unknown++
	} else if s.unknown == 0 {
		s.known++
	}
	s.all = append(s.all, next)
}

// messages returns the ends of the first n messages whose subtransaction is not known.
func (s *steps) messages(n int) []uint64 {
	ends := make([]uint64, 0, n)
	for i := s.known; len(ends) < n; i++ {
		if s.all[i].xid == 0 {
			ends = append(ends, uint64(s.all[i].message))
		}
	}
	return ends
}

// attribute gives these messages their subtransactions, and joins neighbours that have the same.
func (s *steps) attribute(xids []uint64) {
	s.unknown -= len(xids)
	kept, rest := s.all[:s.known], s.all[s.known:]
	for ; len(rest) > 0 && (rest[0].xid != 0 || len(xids) > 0); rest = rest[1:] {
		next := rest[0]
		if next.xid == 0 {
			next.xid, xids = xids[0], xids[1:]
		}
		if n := len(kept); n == 0 || kept[n-1].xid != next.xid {
			kept = append(kept, next)
		}
	}
	s.known, s.all = len(kept), append(kept, rest...)
}

// trailing counts the last steps whose subtransactions all meet a condition. All must be known.
func (s *steps) trailing(meets func(xid uint64) bool) (n int) {
	for n < len(s.all) && meets(s.all[len(s.all)-1-n].xid) {
		n++
	}
	return n
}

// last returns the subtransactions of up to count steps, from the end backwards, after skip steps. All must be known.
func (s *steps) last(skip, count int) (xids []uint64) {
	for i := len(s.all) - 1 - skip; i >= 0 && len(xids) < count; i-- {
		xids = append(xids, s.all[i].xid)
	}
	return xids
}

// remove removes the last n steps, and returns the first of them. All must be known.
func (s *steps) remove(n int) step {
	s.known -= n
	first := s.all[s.known]
	s.all = s.all[:s.known]
	return first
}
