package main

import (
	"context"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
)

// adviseHardening prints what an operator should revoke if not all roles are trusted.
func adviseHardening(ctx context.Context, conn *pgx.Conn, out io.Writer) error {
	advice, err := preflight.OpenLargeObjects(ctx, conn)
	for _, p := range advice {
		fmt.Fprintf(out, "note: %s: %s\n  fix: %s\n", p.Name, p.Text, p.Mend)
	}
	return err
}
