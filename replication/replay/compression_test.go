package replay

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The writer of these rows chooses the only method of compression with which they fit into an index.
func TestEntriesThatFitWithOneCompression(t *testing.T) {
	const (
		lz4      = "repeat('abc', 100000)"
		pglz     = "(SELECT string_agg(left(md5(g::text), 3) || 'xyz', '') FROM generate_series(1, 730) g)"
		withLZ4  = "SET default_toast_compression = lz4; "
		withPGLZ = "SET default_toast_compression = pglz; "
	)
	p, s := installed(t)
	postgrestest.SkipWithoutLZ4(t, p.source)
	p.carried(s, "CREATE TABLE keyed (id int PRIMARY KEY, v text)", "CREATE INDEX ON keyed (v)", "CREATE TABLE whole (id int, v text)", "CREATE INDEX ON whole (v)",
		"CREATE FUNCTION loud(v text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN upper(v); END'",
		"CREATE TABLE owned (id int PRIMARY KEY, v text)", "CREATE INDEX ON owned (loud(v))", "ALTER TABLE owned OWNER TO pg_monitor", "CREATE TABLE other (id int)")
	if _, err := p.source.Exec(t.Context(), withLZ4+"INSERT INTO keyed VALUES (0, "+pglz+")"); !isCode(err, programLimitExceeded) {
		t.Fatalf("the value for pglz with lz4: got %v, want it not to fit", err)
	}
	for _, table := range []string{"keyed", "whole", "owned"} {
		insert := "INSERT INTO other VALUES (1); INSERT INTO " + table
		for _, sql := range []string{
			withLZ4 + insert + " VALUES (1, " + lz4 + "), (2, 'short'); " + withPGLZ + insert + " VALUES (3, " + pglz + "); " + withLZ4 + insert + " VALUES (4, " + lz4 + ")",
			withLZ4 + "UPDATE " + table + " SET v = " + lz4 + " || 'd' WHERE id = 2; UPDATE " + table + " SET id = 5 WHERE id = 1; DELETE FROM " + table + " WHERE id = 4",
		} {
			p.do(sql)
			p.apply(s, p.transactions())
			p.same(table, "other")
		}
	}
}
