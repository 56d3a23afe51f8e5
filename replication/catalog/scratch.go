package catalog

import (
	"context"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Scratch has the patterns for the names of scratch databases, in which * stands for any text.
// Migration tools and test runners create such a database for a moment. It may hold tables,
// although it is not replicated.
//
// A scratch database stays one when the patterns change, until it is renamed or replicated. Its own guard remembers that.
type Scratch []string

// Matches reports whether a database is a scratch database.
func (s Scratch) Matches(database string) bool {
	return len(s) > 0 && regexp.MustCompile(s.expression()).MatchString(database)
}

// expression returns a regular expression that Go and PostgreSQL read the same way. Without
// patterns it matches only the empty name, which no database has.
func (s Scratch) expression() string {
	each := make([]string, len(s))
	for i, pattern := range s {
		each[i] = strings.ReplaceAll(regexp.QuoteMeta(pattern), `\*`, "(?:.|\n)*")
	}
	return "^(?:" + strings.Join(each, "|") + ")$"
}

// expressionFor returns the expression for the guard of one database. If that is kept, it matches only its name, so
// that no copy of it is exempt.
func (s Scratch) expressionFor(database string, kept bool) string {
	if kept {
		return "^(?:" + regexp.QuoteMeta(database) + ")$"
	}
	return s.expression()
}

// isExempt reports whether the database of conn has a guard that takes it for a scratch database.
func isExempt(ctx context.Context, conn *pgx.Conn) (exempt bool, err error) {
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_proc p, unnest(p.proconfig) setting, split_part(setting, '=', 1) name
		WHERE p.proname = 'quorate_guard' AND p.pronamespace = 'pg_catalog'::regnamespace
		  AND CASE WHEN name = 'quorate.scratch' THEN current_database() ~ substr(setting, length(name) + 2) END)`).Scan(&exempt)
	return exempt, err
}

// WasScratch reports whether another database of conn's server has been a scratch database so far.
func WasScratch(ctx context.Context, conn *pgx.Conn, database string) (was bool, err error) {
	err = elsewhere(ctx, conn, database, func(ctx context.Context, other *pgx.Conn) (err error) {
		was, err = isExempt(ctx, other)
		return err
	})
	return was, err
}

// isOld reports whether the database of conn is more than a day old.
func isOld(ctx context.Context, conn *pgx.Conn) (old bool, err error) {
	// The server writes this file once, when it creates the database.
	err = conn.QueryRow(ctx, `SELECT modification < now() - interval '1 day'
		FROM pg_stat_file(regexp_replace(pg_relation_filepath('pg_class'), '[^/]+$', 'PG_VERSION'))`).Scan(&old)
	return old, err
}
