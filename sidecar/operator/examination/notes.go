package examination

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// risks adds the notes of preflight.Risks. Only the leader looks into the databases, because all regions have the same objects.
func (e *examination) risks(ctx context.Context, conn *pgx.Conn) error {
	further, err := preflight.Further(ctx, conn)
	if err != nil {
		return err
	}
	notes, err := preflight.Risks(ctx, conn, e.Leads, further)
	for _, note := range notes {
		e.Notes = append(e.Notes, &diagnosispb.Finding{Severity: diagnosis.SeverityNote, Region: e.Region, Check: note.Name, Problem: note.Text, Fix: note.Mend})
	}
	return err
}
