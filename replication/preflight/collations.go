package preflight

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
)

// ChangedCollations reports text that is sorted otherwise than when its indexes were built, as
// after an upgrade of the operating system. They may miss rows then, in replay too. A problem is
// fatal unless no index rests on its collation.
func ChangedCollations(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	database := conn.Config().Database
	var exclusions []string // which REINDEX CONCURRENTLY skips
	err := conn.QueryRow(ctx, `SELECT ARRAY (SELECT format('REINDEX INDEX %s.%I', r.relnamespace::regnamespace, r.relname) FROM pg_index i JOIN pg_class r ON r.oid = i.indexrelid
		WHERE i.indisexclusion AND 0 <> ANY (i.indcollation::oid[]) AND r.relkind = 'i' AND r.relpersistence <> 't' ORDER BY 1)`).Scan(&exclusions)
	if err != nil {
		return nil, err
	}
	all := slices.Concat([]string{"REINDEX DATABASE CONCURRENTLY " + pgx.Identifier{database}.Sanitize()}, exclusions)
	rows, err := conn.Query(ctx, `SELECT d.datname, d.datcollversion, a.version
		FROM pg_database d, pg_database_collation_actual_version(d.oid) a (version)
		WHERE d.datname = current_database() AND d.datcollversion <> a.version`)
	if err != nil {
		return nil, err
	}
	problems, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (Problem, error) {
		var name, built, now string
		err := row.Scan(&name, &built, &now)
		refresh := fmt.Sprintf("BEGIN READ WRITE; ALTER DATABASE %s REFRESH COLLATION VERSION; COMMIT", pgx.Identifier{name}.Sanitize())
		return Problem{Name: "collation", Fatal: true,
			Text: fmt.Sprintf("the operating system now sorts text by version %s of its collations, the indexes of this database by %s: they may miss rows", now, built),
			Mend: rebuilding(name, append(slices.Clone(all), refresh))}, err
	})
	if err != nil {
		return nil, err
	}
	// The default collation is the database's, and has no version of its own. pg_depend lacks the built-in ones, such as unicode.
	rows, err = conn.Query(ctx, `WITH used AS MATERIALIZED (
			SELECT d.used AS collation, array_agg(DISTINCT format('%s%I.%I', CASE WHEN i.indisexclusion THEN '' ELSE 'CONCURRENTLY ' END, s.nspname, r.relname)) FILTER (WHERE r.relkind = 'i') AS indexes
			FROM (SELECT objid, refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND classid = 'pg_class'::regclass
				UNION ALL SELECT indexrelid, used FROM pg_index, unnest(indcollation::oid[]) used
				WHERE used = ANY (ARRAY (SELECT oid FROM pg_collation WHERE oid < 12000 AND collversion IS NOT NULL))) d (objid, used)
			JOIN pg_class r ON r.oid = d.objid AND r.relpersistence <> 't' JOIN pg_namespace s ON s.oid = r.relnamespace LEFT JOIN pg_index i ON i.indexrelid = r.oid
			GROUP BY 1)
		SELECT format('%I.%I', n.nspname, c.collname), c.collversion, a.version, coalesce(u.indexes, '{}')
		FROM used u JOIN pg_collation c ON c.oid = u.collation JOIN pg_namespace n ON n.oid = c.collnamespace, pg_collation_actual_version(c.oid) a (version)
		WHERE c.collversion <> a.version ORDER BY u.indexes IS NULL, 1 LIMIT $1`, hazardsMax)
	if err != nil {
		return nil, err
	}
	single, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (Problem, error) {
		var name, built, now string
		var indexes []string
		err := row.Scan(&name, &built, &now, &indexes)
		p := Problem{Name: "collation", Fatal: len(indexes) > 0, Text: fmt.Sprintf("collation %s now sorts by version %s, and was of version %s when ", name, now, built)}
		var steps []string
		switch n := len(indexes); {
		case n == 0:
			p.Text += "columns began to use it, which have no index"
		case n > hazardsMax:
			p.Text += fmt.Sprintf("%d indexes were built: they may miss rows", n)
			steps = slices.Clone(all)
		default:
			p.Text += "these indexes were built, which may miss rows: " + strings.ReplaceAll(strings.Join(indexes, ", "), "CONCURRENTLY ", "")
			for _, index := range indexes {
				steps = append(steps, "REINDEX INDEX "+index)
			}
		}
		p.Mend = rebuilding(database, append(steps, fmt.Sprintf("BEGIN READ WRITE; SELECT quorate.refresh_collation(%s); COMMIT", sqltext.Literal(name))))
		return p, err
	})
	return append(problems, single...), err
}

// rebuilding returns the command that runs the steps. They concern no other region, and must not wait for a
// leader: while the indexes of all regions are stale, there is none.
func rebuilding(database string, steps []string) string {
	return psql(database, slices.Concat([]string{"SET synchronous_commit = local"}, steps)...)
}
