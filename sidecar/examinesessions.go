package sidecar

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/gateway/state"
	"quorate/sidecar/status/diagnosis"
)

// changersShownMax bounds the findings.
const changersShownMax = 10

// sessionChangers reports the objects because of which no session outlasts a failover. Only the leader looks, because all
// regions have the same objects. It must be the last check: its survey waits for a table that a change of the schema has locked.
func (e *examination) sessionChangers(ctx context.Context, conn *pgx.Conn) error {
	if !e.Leads {
		return nil
	}
	survey, err := state.TakeSurvey(state.AskerOf(ctx, conn))
	if err != nil {
		return err
	}
	objects := survey.ChangersOfAll()
	for _, object := range objects[:min(len(objects), changersShownMax)] {
		e.add(diagnosis.SeverityWarning, "kept_sessions", fmt.Sprintf("all sessions end when the leader fails, because %s may change any of them unseen", object),
			"rewrite it with SET LOCAL, set_config(NAME, VALUE, true) or pg_advisory_xact_lock, and without temporary objects or SQL from a variable")
	}
	return nil
}
