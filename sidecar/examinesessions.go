package sidecar

import (
	"context"
	"fmt"
	"time"

	"quorate/replication/pgsession"
	"quorate/sidecar/diagnosis"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgserver/purpose"
)

const (
	// surveyWithin bounds the survey, which waits for a table that a change of the schema has locked.
	surveyWithin = 2 * time.Second
	// changersShownMax bounds the findings.
	changersShownMax = 10
)

// sessionChangers reports the objects because of which no session outlasts a failover. It finds nothing if the catalogs
// cannot be read just now: the other checks report a server that is in trouble.
func (e *examination) sessionChangers(ctx context.Context, db *pgserver.Server) {
	ctx, cancel := context.WithTimeout(ctx, surveyWithin)
	defer cancel()
	conn, err := db.Connect(ctx, purpose.Doctor)
	if err != nil {
		return
	}
	defer pgsession.Close(conn)
	survey, err := state.TakeSurvey(state.AskerOf(ctx, conn))
	if err != nil {
		return
	}
	objects := survey.ChangersOfAll()
	for _, object := range objects[:min(len(objects), changersShownMax)] {
		e.add(diagnosis.SeverityWarning, "kept_sessions", fmt.Sprintf("all sessions end when the leader fails, because %s may change any of them unseen", object),
			"rewrite it with SET LOCAL, set_config(NAME, VALUE, true) or pg_advisory_xact_lock, and without temporary objects or SQL from a variable")
	}
}
