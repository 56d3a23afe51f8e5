package catalog_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/skip"
)

// withPrograms skips the test if client programs are missing, as for the servers that
// test/versions/fetch.sh downloads.
func withPrograms(t *testing.T, s *postgres.Server) {
	t.Helper()
	if !hasPrograms(s) {
		skip.Because(t, skip.NoProgram, "it needs pg_dump, psql and pgbench in %s", s.BinDir)
	}
}

func hasPrograms(s *postgres.Server) bool {
	_, err := os.Stat(filepath.Join(s.BinDir, "pg_dump"))
	return err == nil
}

// schemaOf returns a database's schema as text: from pg_dump, or otherwise from the
// server's own functions.
func schemaOf(t *testing.T, s *postgres.Server, database string) string {
	t.Helper()
	if !hasPrograms(s) {
		return strings.Join(described(t, postgrestest.Connect(t, s, database)), "\n")
	}
	out, err := exec.Command(filepath.Join(s.BinDir, "pg_dump"), "--schema-only", "-N", "quorate", "-N", "quorate_fence", s.DSN(database)).CombinedOutput()
	if err != nil {
		t.Fatalf("pg_dump: %v\n%s", err, out)
	}
	// Newer pg_dumps write a random word here.
	return regexp.MustCompile(`(?m)^\\(un)?restrict .*$`).ReplaceAllString(string(out), "")
}

// described returns a line for every object in a database that belongs to a user.
func described(t *testing.T, conn *pgx.Conn) []string {
	t.Helper()
	rows, err := conn.Query(ctx(t), `WITH spaces AS (SELECT oid, nspname, nspowner, nspacl FROM pg_namespace
			WHERE nspname NOT LIKE 'pg\_%' AND nspname NOT IN ('information_schema', 'quorate', 'quorate_fence')),
		relations AS (SELECT c.* FROM pg_class c JOIN spaces n ON n.oid = c.relnamespace)
		SELECT line FROM (
			SELECT concat_ws(' ', 'schema', quote_ident(nspname), nspowner::regrole, nspacl) FROM spaces
			UNION ALL
			SELECT concat_ws(' ', 'relation', c.oid::regclass, c.relkind, c.relpersistence, c.relowner::regrole, c.relacl, c.reloptions, c.relreplident,
				c.relrowsecurity, c.relispartition, pg_get_expr(c.relpartbound, c.oid), pg_get_partkeydef(c.oid), obj_description(c.oid, 'pg_class'),
				CASE WHEN c.relkind IN ('v', 'm') THEN pg_get_viewdef(c.oid) END) FROM relations c
			UNION ALL
			SELECT concat_ws(' ', 'column', c.oid::regclass, row_number() OVER (PARTITION BY c.oid ORDER BY a.attnum), quote_ident(a.attname),
				format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity, a.attgenerated, a.attstorage, a.attcollation::regcollation, a.attacl,
				pg_get_expr(d.adbin, d.adrelid), col_description(c.oid, a.attnum))
			FROM relations c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
			LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
			UNION ALL
			SELECT concat_ws(' ', 'index', pg_get_indexdef(i.indexrelid), i.indisvalid, i.indisreplident, i.indisclustered) FROM pg_index i JOIN relations c ON c.oid = i.indrelid
			UNION ALL
			SELECT concat_ws(' ', 'constraint', quote_ident(k.conname), k.conrelid::regclass, k.contypid::regtype, pg_get_constraintdef(k.oid))
			FROM pg_constraint k JOIN spaces n ON n.oid = k.connamespace
			UNION ALL
			SELECT concat_ws(' ', 'trigger', pg_get_triggerdef(g.oid), g.tgenabled) FROM pg_trigger g JOIN relations c ON c.oid = g.tgrelid WHERE NOT g.tgisinternal
			UNION ALL
			SELECT concat_ws(' ', 'policy', p.polname, p.polrelid::regclass, p.polcmd, pg_get_expr(p.polqual, p.polrelid)) FROM pg_policy p JOIN relations c ON c.oid = p.polrelid
			UNION ALL
			SELECT concat_ws(' ', 'sequence', q.seqrelid::regclass, q.seqtypid::regtype, q.seqstart, q.seqincrement, q.seqmin, q.seqmax, q.seqcache, q.seqcycle)
			FROM pg_sequence q JOIN relations c ON c.oid = q.seqrelid
			UNION ALL
			SELECT concat_ws(' ', 'function', p.oid::regprocedure, p.proowner::regrole, p.proacl, CASE WHEN p.prokind IN ('f', 'p') THEN pg_get_functiondef(p.oid) END)
			FROM pg_proc p JOIN spaces n ON n.oid = p.pronamespace
			UNION ALL
			SELECT concat_ws(' ', 'type', y.oid::regtype, y.typtype, y.typowner::regrole, y.typacl, format_type(y.typbasetype, y.typtypmod), y.typdefault,
				(SELECT string_agg(quote_literal(e.enumlabel), ',' ORDER BY e.enumsortorder) FROM pg_enum e WHERE e.enumtypid = y.oid))
			FROM pg_type y JOIN spaces n ON n.oid = y.typnamespace
			UNION ALL
			SELECT concat_ws(' ', 'extension', extname, extversion) FROM pg_extension) AS described (line)
		ORDER BY line COLLATE "C"`)
	if err != nil {
		t.Fatal(err)
	}
	lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	return lines
}
