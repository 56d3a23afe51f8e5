package examination

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/status/diagnosis"
)

// changersShownMax bounds the findings.
const changersShownMax = 10

// sessionChangers reports the objects because of which no session outlasts a failover. Only the leader looks, because all
// regions have the same objects. It must be the last check: its survey waits for a table that a change of the schema has locked.
func (e *examination) sessionChangers(list func(context.Context, *pgx.Conn) ([]string, error)) serverCheck {
	return serverCheck{"routines that change sessions", func(ctx context.Context, conn *pgx.Conn) error {
		if !e.Leads {
			return nil
		}
		objects, err := list(ctx, conn)
		for _, object := range objects[:min(len(objects), changersShownMax)] {
			e.add(diagnosis.SeverityWarning, "kept_sessions", fmt.Sprintf("all sessions end when the leader fails, because %s may change any of them unseen", object),
				"rewrite it with SET LOCAL, set_config(NAME, VALUE, true) or pg_advisory_xact_lock, and without temporary objects or SQL from a variable")
		}
		return err
	}}
}
