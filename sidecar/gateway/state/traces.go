package state

import (
	"cmp"
	"io"
	"net"
	"sync"
	"time"

	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// Traces finds custom settings in a session after DISCARD ALL. That leaves them empty, also those that
// were local to a transaction or a routine, while a new session does not have them at all.
type Traces struct {
	mu     sync.Mutex
	survey *Survey
	asOf   time.Time
}

const (
	// resurveyAfter is how long a survey is trusted. One for each client would cost more than a new session.
	resurveyAfter = time.Second
	tracesWithin  = 30 * time.Second
)

// askEmpty returns those of the custom settings in $1 that are empty.
const askEmpty = `SELECT n FROM pg_catalog.unnest($1::pg_catalog.text[]) n WHERE CASE WHEN pg_catalog.current_setting(n, true) = ''
	THEN n NOT IN (SELECT pg_catalog.lower(name COLLATE pg_catalog."C") FROM pg_catalog.pg_settings) END`

// Left reports whether an idle session may have such a setting.
func (t *Traces) Left(conn net.Conn, used *tracker.Usage) bool {
	_ = conn.SetDeadline(time.Now().Add(tracesWithin))
	defer func() { _ = conn.SetDeadline(time.Time{}) }()
	s, err := t.surveyed(conn)
	if err != nil || s.Setter(&used.Calls) != "" || s.localSetters.firstUsed(&used.Calls) != "" {
		return true
	}
	names := CustomNames(used.Names, s.names)
	if len(names) == 0 {
		return false
	}
	var request script.Script
	request.Run(askEmpty, array(names))
	rows, reported, err := request.Send(conn)
	return err != nil || len(rows)+len(reported) > 0
}

// surveyed returns a recent survey of the session's database.
func (t *Traces) surveyed(conn io.ReadWriter) (*Survey, error) {
	t.mu.Lock()
	s, asOf := cmp.Or(t.survey, &Survey{}), t.asOf
	t.mu.Unlock()
	if time.Since(asOf) < resurveyAfter {
		return s, nil
	}
	asOf = time.Now()
	var reported []byte
	ask := askerIn(conn, &reported)
	rows, err := ask(graph.DeepVersion)
	if err == nil && (len(rows) != 1 || len(rows[0]) != 1 || rows[0][0] != s.digest) {
		s, err = TakeSurvey(ask)
	}
	if err != nil {
		return nil, err
	}
	if len(reported) > 0 { // the greeting for the next client is out of date
		return nil, pgwire.ErrMalformed
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.survey, t.asOf = s, asOf
	return s, nil
}
