package standby

import (
	"fmt"
	"slices"
	"strings"
	"sync"
)

// place is a set of ports.
type place uint8

const (
	onFollower place = 1 << iota // listen.postgres_read of a follower, and the standby
	onLeader                     // listen.postgres, and the primary
	everywhere = onFollower | onLeader
)

func (p place) String() string {
	return map[place]string{onFollower: "listen.postgres_read", onLeader: "listen.postgres"}[p]
}

// family is a group of functions and kinds of statement, with the ways in which Quorate may differ for them.
type family struct {
	name      string
	functions string   // their names, separated by white space
	kinds     []string // the names of kinds of statement
	delicate  bool     // Its functions depend on a session, a transaction or a role of the server, so they are hidden more often.

	own     place  // Here both sides answer, but the values may differ.
	refuses place  // Here Quorate may fail with code, whatever the other side does.
	code    string // an SQLSTATE
	accepts place  // Here Quorate may answer although the other side fails.
	reason  string // why all that is right, or has to stay
}

// subjects has the families by the names of their functions and kinds.
var subjects = sync.OnceValue(func() map[string]family {
	all := map[string]family{}
	for _, f := range families {
		for _, subject := range f.subjects() {
			all[subject] = f
		}
	}
	return all
})

func (f family) subjects() []string { return slices.Concat(strings.Fields(f.functions), f.kinds) }

// familyOf returns one without exceptions for a subject that is not listed.
func familyOf(subject string) family { return subjects()[subject] }

type verdict string

const (
	same     verdict = "the same"
	ownValue verdict = "another value"
	refused  verdict = "refused"
	accepted verdict = "accepted"
	wrong    verdict = "wrong"
)

// readOnly is a follower's refusal of any write. A standby fails with other codes too, such as XX000 when it would need a transaction id.
const readOnly = "25006"

func (f family) judge(at place, plain, quorate outcome) verdict {
	switch {
	case plain.code == lost || quorate.code == lost:
		return wrong
	case plain.code == quorate.code && (plain.code != "" || plain.text == quorate.text):
		return same
	case at == onFollower && plain.code != "" && quorate.code == readOnly:
		return same
	case plain.code == "" && quorate.code == "" && f.own&at != 0:
		return ownValue
	case quorate.code == f.code && f.refuses&at != 0:
		return refused
	case plain.code != "" && quorate.code == "" && f.accepts&at != 0:
		return accepted
	}
	return wrong
}

// difference is an answer that the list does not allow.
type difference struct {
	subject        string
	at             place
	sql            string
	plain, quorate outcome
	before         []string
}

func (d difference) String() string {
	return fmt.Sprintf("%s, on %s: %.300s\n  PostgreSQL: %.300s\n  Quorate:    %.300s", d.subject, d.at, d.sql, d.plain.text, d.quorate.text)
}

// tally counts what the conversations have seen.
type tally struct {
	mu                   sync.Mutex
	statements, answered int // the latter by PostgreSQL
	kept, ended          int // sessions, at a change of leader
	exceptions           map[string]int
	differences          []difference
}

func (t *tally) count(f family, v verdict, plain outcome) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.statements++; plain.code == "" {
		t.answered++
	}
	if v != same && v != wrong {
		t.exceptions[f.name+": "+string(v)]++
	}
}

func (t *tally) add(d difference) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.differences = append(t.differences, d)
}
