package gateway

import (
	"cmp"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

// traces finds custom settings in a session after DISCARD ALL. That leaves them empty, also those that
// were local to a transaction or a routine, while a new session does not have them at all.
type traces struct {
	mu     sync.Mutex
	survey *survey
	asOf   time.Time
}

// resurveyAfter is how long a survey is trusted. One for each client would cost more than a new session.
const resurveyAfter = time.Second

// askEmpty returns those of the custom settings in $1 that are empty.
const askEmpty = `SELECT n FROM pg_catalog.unnest($1::pg_catalog.text[]) n WHERE CASE WHEN pg_catalog.current_setting(n, true) = ''
	THEN n NOT IN (SELECT pg_catalog.lower(name) FROM pg_catalog.pg_settings) END`

// left reports whether an idle session may have such a setting.
func (t *traces) left(conn net.Conn, used *tracker.Usage) bool {
	_ = conn.SetDeadline(time.Now().Add(askWithin))
	defer func() { _ = conn.SetDeadline(time.Time{}) }()
	s, err := t.surveyed(conn)
	if err != nil || s.setter(&used.Words) != "" || slices.ContainsFunc(s.localSetters, used.Words.MayHave) {
		return true
	}
	names := customNames(used.Names, s.names)
	if len(names) == 0 {
		return false
	}
	var request script.Script
	request.Run(askEmpty, array(names))
	rows, reported, err := request.Send(conn)
	return err != nil || len(rows)+len(reported) > 0
}

// surveyed returns a recent survey of the session's database.
func (t *traces) surveyed(conn io.ReadWriter) (*survey, error) {
	t.mu.Lock()
	s, asOf := cmp.Or(t.survey, &survey{}), t.asOf
	t.mu.Unlock()
	if time.Since(asOf) < resurveyAfter {
		return s, nil
	}
	asOf = time.Now()
	var request script.Script
	request.Run(surveyTexts, s.digest)
	rows, reported, err := request.Send(conn)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(rows, func(row []string) bool { return len(row) == 4 && row[0] == "digest" })
	if i < 0 {
		return nil, pgwire.ErrMalformed
	}
	if digest := rows[i][1]; digest != s.digest {
		var more []byte
		if s, more, err = newSurvey(conn, digest, slices.Delete(rows, i, i+1)); err != nil {
			return nil, err
		}
		reported = append(reported, more...)
	}
	if len(reported) > 0 { // the greeting for the next client is out of date
		return nil, pgwire.ErrMalformed
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.survey, t.asOf = s, asOf
	return s, nil
}
