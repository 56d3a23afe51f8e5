package replay

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// judges are the tables of a database whose constraints call a function, and the
// catalog's state of everything that replay disables.
var judges = []string{
	`CREATE FUNCTION fits() RETURNS boolean LANGUAGE sql STABLE AS 'SELECT true'`,
	`CREATE DOMAIN fitting AS int CHECK (value IS NULL OR public.fits())`,
	`CREATE DOMAIN narrower AS fitting NOT NULL CHECK (public.fits())`,
	`CREATE TYPE part AS (f fitting, t text)`,
	`CREATE TYPE span AS RANGE (subtype = fitting)`,
	`CREATE TABLE checked (id int PRIMARY KEY, v text, CHECK (public.fits()))`,
	`CREATE TABLE domains (id int PRIMARY KEY, f fitting, n narrower, a fitting[], p part, pa part[], s span)`,
	`CREATE TABLE parts (id int PRIMARY KEY, v text) PARTITION BY RANGE (id)`,
	`CREATE TABLE bounded PARTITION OF parts (CHECK (public.fits())) FOR VALUES FROM (1) TO (100000)`,
}

func judgement(t *testing.T, conn *pgx.Conn) string {
	t.Helper()
	return one[string](t, conn, `SELECT concat_ws(E'\n',
		(SELECT string_agg(concat_ws(' ', relname, relchecks, relhastriggers, relhasrules, relispartition), E'\n' ORDER BY relname) FROM pg_class WHERE relnamespace = 'public'::regnamespace),
		(SELECT string_agg(concat_ws(' ', conname, contype), E'\n' ORDER BY conname) FROM pg_constraint WHERE connamespace = 'public'::regnamespace),
		(SELECT string_agg(concat_ws(' ', typname, typnotnull), E'\n' ORDER BY typname) FROM pg_type WHERE typnamespace = 'public'::regnamespace))`)
}

// TestConstraintsAreNotJudgedAgain replays rows that met a constraint when they were
// written and do not meet it now, for example CHECK (until > now()). Replay inserts
// them, and the constraints stay in force for all other sessions.
func TestConstraintsAreNotJudgedAgain(t *testing.T) {
	p := newPair(t)
	p.both(judges...)
	before := judgement(t, p.target)
	postgrestest.Exec(t, p.target, `CREATE OR REPLACE FUNCTION fits() RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RAISE ''not here''; END'`,
		`ALTER TABLE parts DETACH PARTITION bounded`, `ALTER TABLE parts ATTACH PARTITION bounded FOR VALUES FROM (1) TO (10)`)
	s := p.connect()
	for _, rows := range []int{1, 3, 3000} {
		p.do(fmt.Sprintf(`INSERT INTO checked SELECT g, 'v' FROM generate_series(%[1]d, 2 * %[1]d) g`, 10*rows),
			fmt.Sprintf(`INSERT INTO domains SELECT g, g, g, ARRAY[g, NULL], ('(' || g || ',t)')::part, ARRAY[('(' || g || ',t)')::part], span(g, g + 1) FROM generate_series(%[1]d, 2 * %[1]d) g`, 10*rows),
			fmt.Sprintf(`INSERT INTO parts SELECT g, 'v' FROM generate_series(%[1]d, 2 * %[1]d) g`, 10*rows))
	}
	p.do(`UPDATE checked SET v = 'w' WHERE id % 7 = 0`, `UPDATE domains SET f = -f WHERE id < 50`, `UPDATE parts SET v = 'w' WHERE id = 30`, `DELETE FROM domains WHERE id = 30`)
	p.apply(s, p.transactions())
	p.same("checked", "domains", "bounded")
	if after := judgement(t, p.target); after != before {
		t.Fatalf("the catalog says\n%s\nbefore\n%s", after, before)
	}
	for _, write := range []string{`INSERT INTO checked VALUES (1)`, `INSERT INTO domains VALUES (1, 1, 1)`, `INSERT INTO bounded VALUES (99999)`} {
		if _, err := p.target.Exec(t.Context(), write); err == nil {
			t.Errorf("%s: no constraint holds any more", write)
		}
	}

	// An error in the midst of it leaves nothing either.
	p.do(`INSERT INTO checked VALUES (1, 'v')`, `INSERT INTO domains VALUES (1, 1, 1)`, `DELETE FROM checked WHERE id = 20`)
	postgrestest.Exec(t, p.target, `DELETE FROM checked WHERE id = 20`)
	var conflict *ConflictError
	if err := s.Apply(t.Context(), p.transactions()); !errors.As(err, &conflict) || conflict.Key != "(id)=(20)" {
		t.Fatalf("error is %v", err)
	}
	if after := judgement(t, p.target); after != before {
		t.Fatalf("after an error the catalog says\n%s\nbefore\n%s", after, before)
	}
}

// TestVacuumBesideLiftedConstraints: VACUUM writes to a row of the catalog that replay
// has changed, and its values must not be lost.
func TestVacuumBesideLiftedConstraints(t *testing.T) {
	p := newPair(t)
	p.both(judges[0], `CREATE TABLE checked (id int PRIMARY KEY, CHECK (public.fits()))`)
	postgrestest.Exec(t, p.target, `CREATE OR REPLACE FUNCTION fits() RETURNS boolean LANGUAGE sql AS 'SELECT false'`)
	s := p.connect()
	done := make(chan error, 1)
	go func() {
		conn := postgrestest.Connect(t, p.server, p.destDB)
		var err error
		for range 40 {
			if _, err = conn.Exec(t.Context(), "VACUUM (FREEZE) checked"); err != nil {
				break
			}
		}
		done <- err
	}()
	for i := range 40 {
		p.do(fmt.Sprintf(`INSERT INTO checked SELECT g FROM generate_series(%d, %d) g`, i*100, i*100+99))
		p.apply(s, p.transactions())
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, p.target, "VACUUM (FREEZE) checked")
	if age := one[int](t, p.target, "SELECT age(relfrozenxid) FROM pg_class WHERE relname = 'checked'"); age > 5 {
		t.Errorf("relfrozenxid is %d transactions old right after VACUUM FREEZE", age)
	}
	p.same("checked")
}

// TestTriggersDoNotRunAgain: triggers that would also fire in replay have already
// written their rows where the statement ran, and these rows are replicated themselves.
func TestTriggersDoNotRunAgain(t *testing.T) {
	p := newPair(t)
	p.both(
		`CREATE TABLE t (id int PRIMARY KEY, v text)`, `CREATE TABLE r (id int PRIMARY KEY)`, `CREATE TABLE log (n serial PRIMARY KEY, what text)`,
		`CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.log (what) VALUES (TG_NAME || TG_OP); NEW.v := NEW.v || '!'; RETURN NEW; END $$`,
		`CREATE FUNCTION note_all() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.log (what) VALUES (TG_NAME || TG_OP); RETURN NULL; END $$`,
		`CREATE TRIGGER always BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION note()`, `ALTER TABLE t ENABLE ALWAYS TRIGGER always`,
		`CREATE TRIGGER replica BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION note()`, `ALTER TABLE t ENABLE REPLICA TRIGGER replica`,
		`CREATE TRIGGER emptied AFTER TRUNCATE ON t FOR EACH STATEMENT EXECUTE FUNCTION note_all()`, `ALTER TABLE t ENABLE ALWAYS TRIGGER emptied`,
		`CREATE RULE also AS ON INSERT TO r DO ALSO INSERT INTO public.log (what) VALUES ('rule')`, `ALTER TABLE r ENABLE ALWAYS RULE also`,
	)
	before := judgement(t, p.target)
	s := p.connect()
	p.do(`INSERT INTO t SELECT g, 'v' FROM generate_series(1, 3000) g`, `UPDATE t SET v = 'u' WHERE id < 5`, `INSERT INTO r VALUES (1), (2)`, `DELETE FROM t WHERE id = 9`)
	p.apply(s, p.transactions())
	p.same("t", "r", "log")
	p.do(`TRUNCATE t`, `INSERT INTO t VALUES (1, 'w')`)
	p.apply(s, p.transactions())
	p.same("t", "log")
	if retries := s.Stats().Retries; retries != 0 {
		t.Errorf("%d batches were repeated", retries)
	}
	if after := judgement(t, p.target); after != before {
		t.Fatalf("the catalog says\n%s\nbefore\n%s", after, before)
	}
	if !strings.Contains(before, "t 0 t f f") {
		t.Fatalf("the table has no triggers:\n%s", before)
	}
}
