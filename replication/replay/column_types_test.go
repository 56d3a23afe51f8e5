package replay

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A name of type regproc or regoper may be overloaded, so no new column has these types.
func TestAmbiguousColumnTypes(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE DOMAIN handler AS regproc", "CREATE TYPE call AS (n int, h handler[])", "CREATE TYPE span AS RANGE (subtype = regoper, multirange_type_name = spans)",
		"CREATE TYPE part AS (n int)", "CREATE TABLE t (id int PRIMARY KEY, v oid, p part, f regprocedure, o regoperator)")
	for _, sql := range []string{
		"CREATE TABLE n (f regproc)", "CREATE TABLE n (f regoper[])", "CREATE TABLE n (f handler)", "CREATE TABLE n (f call[])", "CREATE TABLE n (f spans)",
		"CREATE TABLE n OF call", "CREATE TABLE n (f pg_aggregate)", "CREATE TABLE n (f regproc) PARTITION BY LIST (f)", "CREATE SCHEMA s CREATE TABLE n (f regproc)",
		"CREATE TABLE n AS SELECT aggfnoid FROM pg_aggregate", "SELECT aggfnoid INTO n FROM pg_aggregate", "CREATE MATERIALIZED VIEW n AS SELECT aggfnoid FROM pg_aggregate",
		"ALTER TABLE t ADD n REGPROC[]", "ALTER TABLE t ALTER v TYPE handler", "ALTER TYPE part ADD ATTRIBUTE f regoper",
		"DO $$ BEGIN EXECUTE 'ALTER TABLE t ADD n reg' || 'proc'; END $$", "CREATE UNLOGGED TABLE n (f regproc); ALTER TABLE n SET LOGGED",
	} {
		if _, err := p.source.Exec(t.Context(), sql); err == nil || !strings.Contains(err.Error(), "would hold values of type reg") {
			t.Errorf("%s: got %v, want a refusal", sql, err)
		}
	}
	p.carried(s, "CREATE TEMP TABLE scratch (f regproc)", "CREATE UNLOGGED TABLE passing (f regproc)", "CREATE VIEW v AS SELECT aggfnoid FROM pg_aggregate",
		"CREATE TABLE old (k int, f oid) PARTITION BY LIST (k)")

	// A column from before the database was replicated.
	p.both("UPDATE pg_attribute SET atttypid = 'regproc'::regtype WHERE attrelid = 'old'::regclass AND attname = 'f'")
	p.carried(s, "CREATE TABLE old_1 PARTITION OF old DEFAULT", "INSERT INTO old VALUES (1, 'now')", "ALTER TABLE old ADD n int, ADD PRIMARY KEY (k, f)", "ALTER TABLE old RENAME f TO g")
	p.same("old")
}

// The text of box2d and box3d lacks digits, so no new column has these types.
func TestBoxColumns(t *testing.T) {
	p, s := installed(t)
	postgrestest.SkipWithoutExtension(t, p.source, "postgis")
	p.carried(s, "CREATE EXTENSION postgis", "CREATE DOMAIN extent AS box3d", "CREATE TYPE area AS (n int, b box2d[])", "CREATE TABLE t (id int PRIMARY KEY, g geometry)",
		"CREATE SCHEMA own", "CREATE TYPE own.box2d AS (x float8, y float8)")
	for _, sql := range []string{
		"CREATE TABLE n (b box2d)", "CREATE TABLE n (b extent)", "CREATE TABLE n (b area[])", "CREATE TABLE n AS SELECT ST_Extent(g) FROM t",
		"CREATE MATERIALIZED VIEW n AS SELECT ST_3DExtent(g) FROM t", "ALTER TABLE t ADD b box2d GENERATED ALWAYS AS (box2d(g)) STORED",
		"ALTER TABLE t ALTER g TYPE public.box3d USING g::box3d", "ALTER TABLE t ADD b extent[]",
	} {
		_, err := p.source.Exec(t.Context(), sql)
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != "0A000" || !strings.Contains(pg.Hint, "geometry") {
			t.Errorf("%s: got %v, want a refusal with a hint to geometry", sql, err)
		}
	}
	p.carried(s, "CREATE TEMP TABLE scratch (b box2d)", "CREATE VIEW v AS SELECT ST_Extent(g) FROM t", "CREATE INDEX ON t (ST_XMin(box3d(g)))",
		"CREATE TABLE hinted AS SELECT ST_Extent(g)::geometry FROM t", "CREATE TABLE namesake (b own.box2d)", "INSERT INTO namesake VALUES ('(1,2)')", "CREATE TABLE old (id int, b int)")

	// A column from before the database was replicated.
	p.both("UPDATE pg_attribute SET (atttypid, attlen, attbyval, attalign) = (SELECT oid, typlen, typbyval, typalign FROM pg_type WHERE oid = 'box2d'::regtype) WHERE attrelid = 'old'::regclass AND attname = 'b'")
	p.carried(s, "INSERT INTO old VALUES (1, 'BOX(0 0,1 1)')", "ALTER TABLE old ALTER b SET DEFAULT 'BOX(0 0,2 2)'::box2d", "ALTER TABLE old ALTER b SET DEFAULT box2d(ST_Point(1, 2))",
		"ALTER TABLE old ADD n int, ALTER b SET NOT NULL", "ALTER TABLE old ALTER b DROP DEFAULT, ALTER b TYPE geometry USING b::geometry")
}

func TestExtensionWithAmbiguousColumn(t *testing.T) {
	p, s := installed(t)
	name := fmt.Sprintf("quorate_test_handlers_%d", os.Getpid())
	extension(t, p.server, name, map[string]string{"--1.1": "CREATE TABLE handlers (id int PRIMARY KEY, f regproc); ALTER TABLE handlers ADD o regoper; CREATE TABLE spare AS TABLE handlers;"})
	p.carried(s, "CREATE EXTENSION "+name, "INSERT INTO handlers VALUES (1, 'now')")
	p.same("handlers")
}
