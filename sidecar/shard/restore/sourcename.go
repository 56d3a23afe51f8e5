package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/sidecar/shard/shardlog"
)

// sourceName replays schema changes that name their database, as in CREATE VIEW app.public.totals.
// The database of a restore has another name, and the archive does not have that of the cluster's.
// But the leader has accepted the statement, so a database that the server refuses in it is that one.
type sourceName struct {
	name  string // empty until a statement has needed it
	slot  uint64
	tried []string // for that slot
}

// learn reports whether the error of a slot gives a name that is worth another attempt.
func (s *sourceName) learn(slot uint64, err error) bool {
	refusal, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || refusal.Code != "0A000" {
		return false
	}
	object, ok := strings.CutPrefix(refusal.Message, "cross-database references are not implemented: ")
	if !ok {
		return false
	}
	if slot != s.slot {
		s.slot, s.tried = slot, nil
	}
	// Only the name of a relation is in quotes, as a whole. Each of its parts may hold dots.
	parts := strings.Split(strings.TrimPrefix(object, `"`), ".")
	for n := 1; n <= len(parts)-2; n++ {
		if name := strings.Join(parts[:n], "."); !slices.Contains(s.tried, name) && len(s.tried) < namesTriedMax {
			s.name, s.tried = name, append(s.tried, name)
			return true
		}
	}
	s.name = ""
	return false
}

const namesTriedMax = 8

// around returns a handler of schema changes during which the database has the name that was learned.
// Rewriting the statement would miss names in string constants and in the functions that it calls.
// The name is changed back before the transaction ends, so no other session sees it. A database of
// the server that has the name steps aside in the same way.
func (s *sourceName) around(ddl shardlog.ReplayHandler) shardlog.ReplayHandler {
	return func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		if s.name == "" {
			return ddl(ctx, conn, content)
		}
		var own string
		if err := conn.QueryRow(ctx, "SELECT pg_catalog.current_database()::text").Scan(&own); err != nil {
			return err
		}
		aside := fmt.Sprintf("quorate_aside_%08x", nameHash(own))
		err := renameDatabases(ctx, conn, [2]string{s.name, aside}, [2]string{own, s.name})
		if err == nil {
			err = ddl(ctx, conn, content)
		}
		if err == nil {
			err = renameDatabases(ctx, conn, [2]string{s.name, own}, [2]string{aside, s.name})
		}
		return err
	}
}

// renameDatabases changes names from the first of each pair to the second. ALTER DATABASE refuses a
// database that has sessions.
func renameDatabases(ctx context.Context, conn *pgx.Conn, pairs ...[2]string) error {
	for _, pair := range pairs {
		if _, err := conn.Exec(ctx, "UPDATE pg_catalog.pg_database SET datname = $2::name WHERE datname = $1::name", pair[0], pair[1]); err != nil {
			return fmt.Errorf("call database %s %s for the time of a schema change: %w", pair[0], pair[1], err)
		}
	}
	return nil
}
