package gateway

import (
	"fmt"
	"io"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

// revalidate has the server check the prepared statements, and defers those that it refuses: their tables may be
// out of reach at the moment, or their results have other columns than the client was told. The results are those
// of readState.
func (s *state) revalidate(conn io.ReadWriter, q *question) (*state, error) {
	var names []string
	s.deferred = map[string][]byte{}
	for _, p := range s.prepared {
		if names = append(names, p.name); p.statement == tracker.Placeholder {
			s.deferred[p.name] = nil
		}
	}
	if q.unnamed != nil {
		s.unnamed = &pgproto3.Parse{}
		if err := s.unnamed.Decode(q.unnamed); err != nil {
			return s, err
		}
		names = append(names, "")
	}
	if len(names) == 0 {
		return s, nil
	}
	invalid, err := s.describe(conn, names, false)
	if err == nil && len(invalid) > 0 {
		invalid, err = s.describe(conn, names, true)
	}
	if err != nil {
		return nil, err
	}
	for i := range invalid {
		if i >= len(s.prepared) || !s.deferStatement(&s.prepared[i], q) {
			return s, &immovableError{"a statement that it has prepared is not valid any more"}
		}
	}
	return s, nil
}

// describe describes statements, together or each in a transaction of its own, and returns the transactions that
// have failed.
func (s *state) describe(conn io.ReadWriter, names []string, each bool) (failed map[int]bool, err error) {
	var request script.Script
	for i, name := range names {
		if i > 0 && each {
			request.Sync()
		}
		if i == 0 || each {
			request.Run(withoutTimeout)
		}
		request.Add(&pgproto3.Describe{ObjectType: 'S', Name: name})
	}
	_, reported, err := request.Send(conn)
	s.reported = append(s.reported, reported...)
	if err != nil && !script.IsSQLState(err) {
		return nil, err
	}
	return request.Failed, nil
}

// deferStatement puts a placeholder instead of a statement, if that can be prepared again at its next use.
// One of PREPARE cannot: EXECUTE may come in the middle of a query string.
func (s *state) deferStatement(p *prepared, q *question) bool {
	if p.statement == tracker.Placeholder {
		return true
	}
	if p.sql || !q.canDefer(p.name) || slices.ContainsFunc(p.types, func(oid uint32) bool { return oid >= tracker.FirstOwnOID }) {
		return false
	}
	message, err := (&pgproto3.Parse{Query: p.statement, ParameterOIDs: p.types}).Encode(nil)
	if err != nil {
		return false
	}
	s.deferred[p.name], p.statement = message[pgwire.HeaderBytes+1:], tracker.Placeholder // without the empty name
	return true
}

// reprepare is upwards for a message that may need a deferred statement. The caller holds mu.
func (s *session) reprepare(in *readbuffer.Buffer, p []byte) (up []byte, rest bool) {
	own, short, err := s.track.Reprepare(p)
	if err != nil {
		why := refusal.New(refusal.CodeAdminShutdown, "terminating connection because the session cannot continue in region %s, which leads now", s.backend.Region)
		why.Detail, why.Hint = fmt.Sprintf("The session has moved, and %v.", err), comeBack
		s.endLocked(why)
		return nil, false
	}
	if in.Keep(p); !short {
		in.Again()
	}
	return own, !short
}
