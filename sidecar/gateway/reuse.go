package gateway

import (
	"bytes"
	"net"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// discardAll makes a session as it was after its log-in. As a simple query it also removes the
// unnamed statement.
var discardAll = func() []byte {
	b, err := (&pgproto3.Query{String: "DISCARD ALL"}).Encode(nil)
	if err != nil {
		panic(err) // it is short enough
	}
	return b
}()

// reusable reports whether p, which the client has sent, is its goodbye, and another client may have the session
// after discardAll. The caller holds mu.
func (s *session) reusable(p []byte) bool {
	t := s.track
	return s.backend.Reuse != nil && bytes.Equal(p, pgwire.Goodbye) && t.Status() == tracker.Idle && !t.EverCancelled() &&
		!t.Usage().Sets && !t.Usage().Computed // a custom setting would be empty afterwards, instead of missing
}

// cleared reports whether the server has answered that. The caller holds mu.
func (s *session) cleared() bool { return s.flow.Clearing() && !s.track.Due() }

// passOn keeps the server session for another client, unless that could notice how this one has used it.
func (s *session) passOn() {
	b := s.backend
	b.Detach()
	if conn, ok := b.Conn.(net.Conn); !ok || s.database.traces.Left(conn, s.track.Usage()) {
		b.Close()
		return
	}
	b.Reuse()
}
