package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// ReleaseOrigins gives the positions of the database's replication origins to the server, for a database that is about to
// lose Quorate. An origin that the server has of its own stays as it is, because it may serve another copy of the
// database. The result says for each of these which position it would have got. The call can be repeated.
func ReleaseOrigins(ctx context.Context, conn *pgx.Conn) (notes []string, err error) {
	var installed bool
	if err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.origin') IS NOT NULL").Scan(&installed); err != nil || !installed {
		return nil, err
	}
	rows, _ := conn.Query(ctx, `SELECT o.name, o.remote_lsn::text, coalesce(quorate.is_stand_in(r.roident), true),
			CASE WHEN r.roident IS NOT NULL THEN coalesce(pg_replication_origin_progress(o.name, false), '0/0')::text ELSE '' END
		FROM quorate.origin o LEFT JOIN pg_replication_origin r ON r.roname = o.name ORDER BY 1`)
	origins, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
		Name, Position string
		Free           bool
		Present        string
	}])
	if err != nil {
		return nil, fmt.Errorf("list the replication origins: %w", err)
	}
	for _, o := range origins {
		switch {
		case o.Free:
			replace := &pgx.Batch{}
			replace.Queue("SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname = $1", o.Name)
			replace.Queue("SELECT pg_replication_origin_create($1)", o.Name)
			replace.Queue("SELECT pg_replication_origin_advance($1, $2::text::pg_lsn)", o.Name, o.Position)
			if err := commitAllLocally(ctx, conn, replace); err != nil {
				return nil, fmt.Errorf("give the server the position of replication origin %q (stop the program that uses it, or free another origin): %w", o.Name, err)
			}
		case o.Present != o.Position:
			notes = append(notes, fmt.Sprintf("the server has a replication origin %q already, at %s: before an applier goes on in this database, set it to %s with pg_replication_origin_advance",
				o.Name, o.Present, o.Position))
		}
	}
	return notes, nil
}
