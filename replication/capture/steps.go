package capture

import (
	"slices"

	"quorate/replication/entry"
)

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
//
// While a subtransaction is open, only it and those within it write, and these have higher ids. All that wrote before
// it have lower ones. So its rollback takes back exactly the last steps whose id is not below its own.
type steps struct {
	all     []step
	unknown int // how many have no xid
	known   int // so many of the first have one
}

// continues reports whether a change of a subtransaction belongs to the last step.
func (s *steps) continues(xid uint64) bool { return len(s.all) > 0 && s.all[len(s.all)-1].xid == xid }

func (s *steps) add(next step, state transaction) error {
	if len(s.all) >= stepsMax {
		return atCommit("it has more than %d subtransactions", stepsMax/2)
	}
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
	return nil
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

// rollBack removes the steps of a subtransaction and of those within it, and returns the first. All must be known.
func (s *steps) rollBack(xid uint64) (first step, found bool) {
	for ; s.known > 0 && s.all[s.known-1].xid >= xid; s.known-- {
		first, found = s.all[s.known-1], true
	}
	s.all = s.all[:s.known]
	return first, found
}

// subtransactions returns those that have steps in a transaction.
func (s *steps) subtransactions(top uint64) (xids []uint64) {
	for i := range s.all {
		if xid := s.all[i].xid; xid != top {
			xids = append(xids, xid)
		}
	}
	slices.Sort(xids)
	return slices.Compact(xids)
}
