package catalog_test

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// callsOf runs a query string in a transaction of its own, and returns how often it has called a function of schema quorate.
func callsOf(t *testing.T, conn *pgx.Conn, function, sql string) int {
	t.Helper()
	const count = "SELECT coalesce(sum(calls), 0)::int FROM pg_stat_xact_user_functions WHERE schemaname = 'quorate' AND funcname = $1"
	postgrestest.Exec(t, conn, "BEGIN")
	before := query[int](t, conn, count, function)
	postgrestest.Exec(t, conn, sql)
	after := query[int](t, conn, count, function)
	postgrestest.Exec(t, conn, "COMMIT")
	return after - before
}

// A command that ends as those of pg_restore do is found without the lexer.
func TestLoneStatements(t *testing.T) {
	t.Parallel()
	r := newRegions(t, postgrestest.Start(t, map[string]string{"track_functions": "pl"}), "lone statements need nothing")
	for _, tc := range []struct {
		sql      string
		searches int
		want     []string
	}{
		{"CREATE TABLE a (id int);\n\n\n", 0, []string{"CREATE TABLE a (id int)"}},
		{"CREATE INDEX a_id ON a (id);\r\n", 0, []string{"CREATE INDEX a_id ON a (id)"}},
		{"CREATE TABLE b (); -- and no more\n", 1, []string{"CREATE TABLE b ()"}},
		{"CREATE TABLE c ();                    CREATE TABLE d ()", 2, []string{"CREATE TABLE c ()", "CREATE TABLE d ()"}},
		{"COMMENT ON TABLE a IS ';\n'", 1, []string{"COMMENT ON TABLE a IS ';\n'"}},
	} {
		searches := callsOf(t, r.client, "next_in_batch", tc.sql)
		if got := statements(t, captured(t, r.own)); searches != tc.searches || !slices.Equal(got, tc.want) {
			t.Errorf("%q was sent as %q after %d searches, want %q after %d", tc.sql, got, searches, tc.want, tc.searches)
		}
	}
}

// mentions answers as the regular expression does that it saves.
func TestMentions(t *testing.T) {
	t.Parallel()
	own := region(t, postgrestest.Start(t, nil), "mentions")
	for text, want := range map[string]bool{
		"like": true, "(LIKE t)": true, "/*Like*/": true, "likes LIKE": true, "élike": true,
		"": false, "likes": false, "un_like": false, "like2": false, "li ke": false,
	} {
		if got := query[bool](t, own, "SELECT quorate.mentions($1, 'like')", text); got != want {
			t.Errorf("%q mentions the word: %t, want %t", text, got, want)
		}
	}
}
