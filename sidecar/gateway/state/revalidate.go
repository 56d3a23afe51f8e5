package state

import (
	"bytes"
	"io"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

const notValid = "a statement that it has prepared is not valid any more"

// revalidate has the server check the prepared statements, and defers those that it refuses: their tables may be
// out of reach at the moment, or their results have other columns than the client was told. The results are those
// of Read.
func (s *State) revalidate(conn io.ReadWriter, q *Question) (*State, error) {
	all := slices.Clone(s.prepared)
	s.Deferred = map[string][]byte{}
	for _, p := range s.prepared {
		if p.statement == tracker.Placeholder {
			s.Deferred[p.name] = nil
		}
	}
	s.unnamed = q.Unnamed
	if s.unnamed != nil {
		text, _, _ := bytes.Cut(s.unnamed[1:], []byte{0}) // behind the empty name
		all = append(all, prepared{statement: string(text)})
	}
	if len(all) == 0 {
		return s, nil
	}
	invalid, err := s.describe(conn, all, false)
	if err == nil && len(invalid) > 0 {
		invalid, err = s.describe(conn, all, true)
	}
	if err != nil {
		return nil, err
	}
	for i := range invalid {
		if i >= len(s.prepared) || !s.deferStatement(&s.prepared[i], q) {
			return s, &Immovable{Reason: notValid}
		}
	}
	return s, nil
}

// describe describes statements, together or each in a transaction of its own, and returns the transactions that
// have failed.
func (s *State) describe(conn io.ReadWriter, all []prepared, each bool) (failed map[int]bool, err error) {
	var request script.Script
	for i, p := range all {
		if i > 0 && each {
			request.Sync()
		}
		if i == 0 || each {
			request.Run(WithoutTimeout)
		}
		// PostgreSQL crashes when it describes a FETCH whose cursor is gone, and an idle session has no cursor that could move.
		if words := sqltext.Identifiers(p.statement); len(words) == 0 || words[0] != "fetch" {
			request.Add(&pgproto3.Describe{ObjectType: 'S', Name: p.name})
		}
	}
	_, reported, err := request.Send(conn)
	s.Reported = append(s.Reported, reported...)
	if err != nil && !script.IsSQLState(err) {
		return nil, err
	}
	return request.Failed, nil
}

// deferStatement puts a placeholder instead of a statement, if that can be prepared again at its next use.
// One of PREPARE cannot: EXECUTE may come in the middle of a query string.
func (s *State) deferStatement(p *prepared, q *Question) bool {
	if p.statement == tracker.Placeholder {
		return true
	}
	if p.sql || !q.CanDefer(p.name) || !s.deferText(p.name, p.statement, p.types) {
		return false
	}
	p.statement = tracker.Placeholder
	return true
}

// deferText keeps a statement for its next use, unless it takes types of the database.
func (s *State) deferText(name, text string, types []uint32) bool {
	message, err := (&pgproto3.Parse{Query: text, ParameterOIDs: types}).Encode(nil)
	if err != nil || (tracker.Statement{Types: types}).OwnTypes() {
		return false
	}
	s.Deferred[name] = message[pgwire.HeaderBytes+1:] // without the empty name
	return true
}
