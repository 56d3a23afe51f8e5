package replay

import (
	"context"
	"maps"
	"strings"

	"github.com/jackc/pgx/v5"
)

// A connection has two kinds of prepared statement. Those for the rows of a table are derived from its definition,
// and end with a schema change that may have reached it. Standing ones name no table of the application, and outlast each.
const (
	derivedPrefix = "replay_"
	standingKey   = "replay.standing"

	// listPrepared is never prepared itself, so nothing can replace it.
	listPrepared = "SELECT name, from_sql FROM pg_catalog.pg_prepared_statements"
)

// standingOf returns the names of a connection's standing statements.
func standingOf(conn *pgx.Conn) map[string]bool {
	data := conn.PgConn().CustomData()
	if data[standingKey] == nil {
		data[standingKey] = make(map[string]bool)
	}
	return data[standingKey].(map[string]bool)
}

// prepareStanding returns the name of a standing statement, and prepares it if the connection lacks it.
func prepareStanding(ctx context.Context, conn *pgx.Conn, sql string) (string, error) {
	described, err := conn.Prepare(ctx, sql, sql)
	if err != nil {
		return "", err
	}
	standingOf(conn)[described.Name] = true
	return described.Name, nil
}

// forgetPlans forgets the tables' definitions and all prepared statements.
func (s *Session) forgetPlans(ctx context.Context) error {
	if err := s.conn.DeallocateAll(ctx); err != nil {
		return err
	}
	clear(standingOf(s.conn))
	s.plans = newPlanCache(new(int)) // with a new count, other shards notice
	return nil
}

// forgetDerived is forgetPlans, but keeps the standing statements, and all that is known of the tables in kept. prepared
// has the rows of listPrepared. Code that a superuser's command calls may have removed a statement, or put one of its own
// in its place. Then nothing is kept.
func (s *Session) forgetDerived(ctx context.Context, prepared [][][]byte, kept map[*target]bool) error {
	next, due := s.plans.only(kept), maps.Clone(standingOf(s.conn))
	for t := range kept {
		for _, name := range t.prepared {
			due[name] = true
		}
	}
	var deallocate strings.Builder
	for _, row := range prepared {
		switch name, ours := string(row[0]), string(row[1]) == "f"; {
		case ours && due[name]:
			delete(due, name)
		case ours && strings.HasPrefix(name, derivedPrefix):
			deallocate.WriteString("DEALLOCATE " + name + ";")
		default:
			return s.forgetPlans(ctx)
		}
	}
	if len(due) > 0 {
		return s.forgetPlans(ctx)
	}
	if deallocate.Len() > 0 {
		if err := s.conn.PgConn().Exec(ctx, deallocate.String()).Close(); err != nil {
			return err
		}
	}
	s.plans = next
	return nil
}

// query runs a query about a table's definition. To plan one takes longer than to run it,
// and a session looks at many tables, so it is planned once.
func query(ctx context.Context, conn *pgx.Conn, sql string, args ...any) (pgx.Rows, error) {
	if _, err := prepareStanding(ctx, conn, sql); err != nil {
		return nil, err
	}
	return conn.Query(ctx, sql, args...)
}

// queryRow is query for at most one row.
func queryRow(ctx context.Context, conn *pgx.Conn, sql string, args ...any) pgx.Row {
	if _, err := prepareStanding(ctx, conn, sql); err != nil {
		return failedRow{err}
	}
	return conn.QueryRow(ctx, sql, args...)
}

type failedRow struct{ err error }

func (r failedRow) Scan(...any) error { return r.err }
