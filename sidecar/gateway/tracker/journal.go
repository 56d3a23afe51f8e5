package tracker

import (
	"bytes"
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"quorate/replication/sqltext"
)

// journalMax bounds the bytes of a session's named statements.
const journalMax = 1 << 20

// Statement is one that the client has prepared with a Parse message.
type Statement struct {
	Name, Text string
	Types      []uint32 // of its parameters; 0 or missing: the server has inferred it, and the client has not asked

	columns uint64 // see shapeOf; 0: the client has not asked
	steps   []sqltext.Step
}

// OwnTypes reports whether the statement takes types that the database defines.
func (s Statement) OwnTypes() bool {
	return slices.ContainsFunc(s.Types, func(oid uint32) bool { return oid >= FirstOwnOID })
}

// Fits reports whether the client reads the statement's results correctly if a server describes them with
// the body of a RowDescription or of NoData.
func (s Statement) Fits(description []byte) bool {
	return s.columns == 0 || s.columns == shapeOf(description)
}

func (s *Statement) size() int {
	const overhead = 128
	return overhead + len(s.Name) + len(s.Text)
}

// shapeOf is columnsDigest without the numbers of the database's own types, which differ among regions.
func shapeOf(description []byte) uint64 {
	const typeAt, fieldBytes = 6, 18
	masked := bytes.Clone(description)
	for b := masked[min(2, len(masked)):]; ; {
		_, field, _ := bytes.Cut(b, []byte{0})
		if len(field) < fieldBytes {
			return columnsDigest(masked, true)
		}
		binary.BigEndian.PutUint32(field[typeAt:], min(FirstOwnOID, binary.BigEndian.Uint32(field[typeAt:])))
		b = field[fieldBytes:]
	}
}

// unknownColumns fits no description.
const unknownColumns = 1

// journal has the named statements that the server has confirmed, by the digests of their names.
type journal struct {
	statements map[uint64]*Statement
	bytes      int
	full       bool
}

// parsed returns the statement of a Parse message.
func parsed(body []byte) *Statement {
	name, rest, _ := bytes.Cut(body, []byte{0})
	text, types, _ := bytes.Cut(rest, []byte{0})
	return &Statement{Name: statementKey(name), Text: string(text), Types: typeList(types)}
}

// typeList reads a count and as many numbers of types.
func typeList(b []byte) (types []uint32) {
	for b = b[min(2, len(b)):]; len(b) >= 4; b = b[4:] {
		types = append(types, binary.BigEndian.Uint32(b))
	}
	return types
}

// heard takes a message of the server, and the request that it answers. It reports whether a statement with
// types of the database has come: only the server can tell the names of these.
func (j *journal) heard(r request, kind byte, body []byte, whole bool) (ownTypes bool) {
	if r.statement == 0 || j.full {
		return false
	}
	s := j.statements[r.statement]
	switch {
	case kind == parseComplete && r.parsed != nil:
		j.put(r.statement, r.parsed)
		return r.parsed.OwnTypes()
	case s == nil:
	case kind == closeComplete:
		j.put(r.statement, nil)
	case kind == parameterDescription:
		had := s.OwnTypes()
		s.Types, j.full = typeList(body), !whole
		return s.OwnTypes() != had
	case (kind == rowDescription || kind == noData) && s.columns == 0:
		if s.columns = unknownColumns; whole {
			s.columns = shapeOf(body)
		}
	}
	return false
}

// put replaces a statement; nil removes it.
func (j *journal) put(key uint64, s *Statement) {
	if old := j.statements[key]; old != nil {
		j.bytes -= old.size()
		delete(j.statements, key)
	}
	if s == nil || j.full {
		return
	}
	if j.bytes += s.size(); j.bytes > journalMax {
		*j = journal{full: true}
		return
	}
	if j.statements == nil {
		j.statements = map[uint64]*Statement{}
	}
	j.statements[key] = s
}

// correct takes the statements that the server lists.
func (j *journal) correct(listed []Statement) {
	old := j.statements
	j.statements, j.bytes = nil, 0
	for _, s := range listed {
		key := nameDigest([]byte(s.Name))
		if was := old[key]; was != nil && s.Text == Placeholder {
			s = *was
		} else if was != nil {
			s.columns, s.steps = was.columns, was.steps
		} else {
			s.steps = preparedSteps([]byte(s.Text), s.Types)
		}
		j.put(key, &s)
	}
}

// Statements returns the named statements that the client has prepared with Parse messages.
func (t *Tracker) Statements() (all []Statement) {
	for s := range maps.Values(t.memory.journal.statements) {
		all = append(all, *s)
	}
	slices.SortFunc(all, func(a, b Statement) int { return strings.Compare(a.Name, b.Name) })
	return all
}
