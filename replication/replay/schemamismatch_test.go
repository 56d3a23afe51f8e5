package replay

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
)

// The publisher's table stands for the outdated definition with which a row was decoded.
func TestMisfitsStopReplay(t *testing.T) {
	p := newPair(t)
	p.both("CREATE TYPE mood AS ENUM ('calm')")
	const (
		keyed   = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)"
		keyless = "CREATE TABLE t (id int, n int); ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 1)"
		added   = "ALTER TABLE t ADD amount int"
		insert  = "INSERT INTO t VALUES (2, 2)"
	)
	for _, c := range []struct{ name, table, here, write, column string }{
		{"an insert lacks a column", keyed, added, insert, "amount"},
		{"the column has a default", keyed, added + " NOT NULL DEFAULT 7", insert, "amount"},
		{"an update lacks a column", keyed, added, "UPDATE t SET n = 2", "amount"},
		{"a delete without a key lacks a column", keyless, added, "DELETE FROM t", "amount"},
		{"many rows lack a column", keyed, added, "INSERT INTO t SELECT generate_series(2, 2000)", "amount"},
		{"a partition", "CREATE TABLE t (id int, n int) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF t DEFAULT", added, insert, "amount"},
		{"a child", keyed + "; CREATE TABLE child () INHERITS (t)", "ALTER TABLE child ADD amount int", "INSERT INTO child VALUES (2, 2)", "amount"},
		{"a further column", keyed, "ALTER TABLE t DROP n", insert, "n"},
		{"another built-in type", keyed, "ALTER TABLE t ALTER n TYPE real", insert, "n"},
		{"a type that is not built in", "CREATE TABLE t (m text)", "ALTER TABLE t ALTER m TYPE mood USING m::mood", "INSERT INTO t VALUES ('calm')", "m"},
		{"another schema change follows", keyed, added, insert + "; SELECT pg_logical_emit_message(true, '" + entry.DDLPrefix + "', 'ALTER TABLE public.t RENAME amount TO total')", "amount"},
	} {
		p.both(c.table)
		postgrestest.Exec(t, p.target, c.here)
		before := contents(t, p.target, "t")
		p.do(c.write)
		whole := p.transactions()[0]
		for _, way := range []string{"whole", "in fragments", "in pieces"} {
			s, tx := p.connect(), whole
			switch way {
			case "in fragments":
				tx = inFragments(whole, 4000)
			case "in pieces":
				tx = runAhead(t, s, whole, 4000)
			}
			err := s.Apply(t.Context(), []Transaction{tx})
			s.Close()
			if conflict, ok := errors.AsType[*ConflictError](err); !ok || !conflict.Misfit || conflict.Slot != tx.Slot || !strings.Contains(conflict.Want, `"`+c.column+`"`) {
				t.Fatalf("%s, %s: %v, want a misfit of column %s in slot %d", c.name, way, err, c.column, tx.Slot)
			}
			if after := contents(t, p.target, "t"); !slices.Equal(before, after) {
				t.Fatalf("%s, %s: the table holds %s", c.name, way, shorten(after))
			}
		}
		p.both("DROP TABLE t CASCADE")
	}
}

func TestContentsThatLackAColumnStopReplay(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)", "ALTER TABLE t ADD amount int")
	p.do("ALTER TABLE t DROP amount")
	p.drop()
	p.do("ALTER TABLE t ADD r float DEFAULT random()")
	err := s.Apply(t.Context(), p.transactions())
	if conflict, ok := errors.AsType[*ConflictError](err); !ok || !conflict.Misfit {
		t.Errorf("got %v, want a misfit", err)
	}
}

func TestAcceptedMisfit(t *testing.T) {
	p := newPair(t)
	p.both("CREATE TABLE t (id int PRIMARY KEY)")
	postgrestest.Exec(t, p.target, "ALTER TABLE t ADD amount int DEFAULT 7")
	p.do("INSERT INTO t VALUES (1), (2)")
	s := p.connect()
	var told []string
	s.cfg.AcceptMisfit = func(c *ConflictError) { told = append(told, c.Table) }
	p.apply(s, p.transactions())
	if rows := contents(t, p.target, "t"); !slices.Equal(rows, []string{"(1,7)", "(2,7)"}) || !slices.Equal(told, []string{"public.t"}) {
		t.Errorf("the table holds %v, and the caller was told of %v", rows, told)
	}
}

// A correct log has rows that precede the schema change which they fit, or that a script wrote before it changed their table.
func TestRowsWithinSchemaChangesFit(t *testing.T) {
	p, s := installed(t)
	extension(t, p.server, "growing", map[string]string{
		"--1.0":      `CREATE TABLE word (id int PRIMARY KEY, n int, old int); INSERT INTO word VALUES (1, 1, 1); ALTER TABLE word ADD note text;`,
		"--1.0--1.1": `ALTER TABLE word DROP old, ALTER n TYPE bigint; INSERT INTO word VALUES (2, 2, 'two'); ALTER TABLE word ALTER n TYPE numeric;`,
	})
	p.carried(s, "CREATE EXTENSION growing VERSION '1.0'", "ALTER EXTENSION growing UPDATE",
		"CREATE TABLE audit (id int, n int, old text, twice int GENERATED ALWAYS AS (id * 2) STORED)",
		"BEGIN; INSERT INTO audit VALUES (1); ALTER TABLE audit ADD amount int; INSERT INTO audit (id, amount) VALUES (2, 2); ALTER TABLE audit DROP amount; UPDATE audit SET n = 1; COMMIT",
		"CREATE FUNCTION note_drop() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.audit (id, n) VALUES (3, 3); END'",
		"CREATE EVENT TRIGGER note_drop ON sql_drop EXECUTE FUNCTION note_drop()",
		"ALTER TABLE audit DROP old, ALTER n TYPE bigint")
}

// What a region has done to its tables while it led is not replayed there.
func TestFormerLeaderReadsDefinitionsAgain(t *testing.T) {
	p := newPair(t)
	p.both("CREATE TABLE t (id int PRIMARY KEY, x real)")
	s := p.connect()
	p.do("INSERT INTO t VALUES (1, 0.5)")
	p.apply(s, p.transactions())
	p.both("ALTER TABLE t ALTER x TYPE double precision")
	if err := s.EndBuilds(t.Context(), "a new term has begun"); err != nil {
		t.Fatal(err)
	}
	p.do("INSERT INTO t VALUES (2, 0.123456789012345)")
	p.apply(s, p.transactions())
	p.same("t")
}
