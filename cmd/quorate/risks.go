package main

import (
	"context"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
)

// printRisks prints the signs that a program may get wrong answers from a cluster.
func printRisks(ctx context.Context, conn *pgx.Conn, further []string, out io.Writer) error {
	notes, err := preflight.Risks(ctx, conn, true, further)
	for _, note := range notes {
		fmt.Fprintf(out, "note: %s: %s\n  fix: %s\n", note.Name, note.Text, note.Mend)
	}
	return err
}
