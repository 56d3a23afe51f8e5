package replay

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/replication/pgversion"
)

func (p *pair) major() int {
	return pgversion.Major(p.source.PgConn().ParameterStatus("server_version"))
}

// replayed runs statements, each by itself, and replays them as one backlog. Batches may be repeated.
func (p *pair) replayed(s *Session, statements ...string) {
	p.t.Helper()
	p.do(statements...)
	p.apply(s, p.transactions())
	s.retries.Store(0)
}

// staleShapes are tables with a column g whose expression gives the same everywhere. Once g has more decimals, its values are not their results.
var staleShapes = []string{
	"(id int PRIMARY KEY, price numeric, n int, v text, g numeric(10,2) GENERATED ALWAYS AS (price * 3) STORED)",
	"(id int PRIMARY KEY, price numeric, n int, v text, g numeric(10,2) GENERATED ALWAYS AS (price * id) STORED, twice int GENERATED ALWAYS AS (n * 2) STORED)",
	"(id int PRIMARY KEY, price numeric, n int, v text, g numeric(10,2) GENERATED ALWAYS AS (price * 3) STORED, folded text GENERATED ALWAYS AS (lie(v)) STORED)",
	"(id int, price numeric, n int, v text, g numeric(10,2) GENERATED ALWAYS AS (price * 3) STORED)",
	`(id int PRIMARY KEY, price numeric, n int, v text, g numeric(10,2) GENERATED ALWAYS AS (price * 3) STORED) PARTITION BY HASH (id);
		CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1)`,
}

// TestStaleValues: a follower computes a stored value again exactly where the leader has, although that was not the result of its expression.
func TestStaleValues(t *testing.T) {
	p, s := installed(t)
	p.carried(s, lies)
	statements := []string{
		"UPDATE t SET price = price WHERE SOME", "UPDATE t SET n = n + 1 WHERE SOME", "UPDATE t SET g = DEFAULT WHERE SOME", "UPDATE t SET v = v || 'A' WHERE SOME",
		"UPDATE t SET price = price, v = v || 'B' WHERE SOME",
		"UPDATE t SET price = price + 1 WHERE SOME; UPDATE t SET price = price - 1 WHERE SOME",
		"DELETE FROM t WHERE id = ONE + 100; INSERT INTO t (id) VALUES (ONE + 100); UPDATE t SET price = price + 1 WHERE SOME; UPDATE t SET price = price - 1 WHERE SOME",
		"WITH gone AS (DELETE FROM t WHERE id = ONE RETURNING id, price, n, v) INSERT INTO t TABLE gone",
		"DELETE FROM t WHERE (tableoid, ctid) = (SELECT tableoid, ctid FROM t WHERE id = ONE ORDER BY g DESC LIMIT 1)",
	}
	for i, shape := range staleShapes {
		p.replayed(s, "DROP TABLE IF EXISTS t; CREATE TABLE t "+shape, "INSERT INTO t SELECT i, 1.2345, 0, 'a' FROM generate_series(1, 90) i", "ALTER TABLE t ALTER g TYPE numeric(12,4)")
		random := rand.New(rand.NewPCG(3, uint64(i)))
		for n, pick := range random.Perm(3 * len(statements)) {
			statement := statements[pick%len(statements)]
			if !strings.Contains(shape, "KEY") { // a row that differs from another only in being fresh
				statement = "INSERT INTO t VALUES (ONE, 1.2345, 0, 'a'); " + statement
			}
			p.do(strings.NewReplacer("SOME", fmt.Sprintf("id BETWEEN %d AND %d", 3*n+1, 3*n+4), "ONE", fmt.Sprint(3*n+1)).Replace(statement))
			if random.IntN(3) == 0 {
				p.replayed(s)
				p.same("t")
			}
		}
		p.replayed(s, "ALTER TABLE t ADD token uuid DEFAULT gen_random_uuid()")
		p.same("t")
		if one[int](t, p.target, "SELECT count(*)::int FROM t WHERE price = 1.2345 AND g = round(g, 2)") == 0 {
			t.Errorf("%s: no stale value is left, so the rewrite has tested nothing", shape)
		}
	}
}

// TestStaleValuesThatMove: PostgreSQL 15 does not compute a row again that an update moves to another partition.
func TestStaleValuesThatMove(t *testing.T) {
	p, s := installed(t)
	for _, key := range []string{", PRIMARY KEY (id, place)", ""} {
		columns := "(id int NOT NULL, place int NOT NULL, price numeric, g numeric(10,2) GENERATED ALWAYS AS (price * 3) STORED" + key + ")"
		p.replayed(s, "DROP TABLE IF EXISTS t; CREATE TABLE t "+columns+" PARTITION BY LIST (place)", "CREATE TABLE created PARTITION OF t FOR VALUES IN (0)",
			"CREATE TABLE attached "+columns, "INSERT INTO t VALUES (1, 0, 1.2345), (2, 0, 1.2345)", "INSERT INTO attached VALUES (3, 1, 1.2345)",
			"ALTER TABLE t ALTER g TYPE numeric(12,4)", "ALTER TABLE attached ALTER g TYPE numeric(12,4)", "ALTER TABLE t ATTACH PARTITION attached FOR VALUES IN (1)")
		p.replayed(s, "UPDATE t SET place = 1 - place WHERE id > 1")
		p.same("t")
		p.replayed(s, "UPDATE t SET price = price WHERE id = 1", "DELETE FROM t WHERE id = 2", "UPDATE t SET price = 2 WHERE id = 3")
		p.same("t")
	}
}

// TestProvedValuesAreNotReported: a row that every region computes costs no message.
func TestProvedValuesAreNotReported(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t "+staleShapes[0])
	for _, statement := range []string{"INSERT INTO t VALUES (1, 1, 1)", "UPDATE t SET price = 2", "UPDATE t SET n = 2", "UPDATE t SET price = NULL", "DELETE FROM t"} {
		if p.sends(s, statement, entry.GeneratedPrefix) {
			t.Errorf("%s is reported", statement)
		}
	}
}

// TestReportsFollowTheColumns: whichever command changes a column that a report has, the next row has the leader's values.
func TestReportsFollowTheColumns(t *testing.T) {
	p, s := installed(t)
	const (
		columns = "(id int PRIMARY KEY, v text, g text GENERATED ALWAYS AS (lie(v)) STORED)"
		plain   = "CREATE TABLE t " + columns
		parted  = plain + " PARTITION BY HASH (id); CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 1, REMAINDER 0)"
		parent  = "CREATE TABLE above (id int, v text)"
		heir    = "CREATE TABLE t (PRIMARY KEY (id), g text GENERATED ALWAYS AS (lie(v)) STORED) INHERITS (above)"
	)
	p.carried(s, lies)
	client := postgrestest.Connect(t, p.server, p.sourceDB)
	for _, c := range []struct{ before, sinceSnapshot, change string }{
		{before: plain, change: `ALTER TABLE t RENAME g TO "größer ""g"""`},
		{before: plain, change: "ALTER TABLE t RENAME id TO key"},
		{before: plain, change: "ALTER TABLE t ALTER id TYPE bigint, ALTER g TYPE varchar(99)"},
		{before: plain, change: "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD at timestamptz DEFAULT now(), ADD r regclass DEFAULT 't', ADD f float8 DEFAULT 1 / 3.0"},
		{before: plain, change: "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD at timestamptz DEFAULT now(), ADD PRIMARY KEY (id, at)"},
		{before: parted, change: "ALTER TABLE t RENAME g TO h"},
		{before: parent + "; " + heir, change: "ALTER TABLE above ALTER id TYPE bigint"},
		{before: "CREATE DOMAIN code AS int; " + strings.Replace(plain, "int", "code", 1), change: "DROP DOMAIN code CASCADE"},
		{before: "CREATE TYPE shape AS (id int, v text, g text); " + plain + "; ALTER TABLE t OF shape", change: "ALTER TYPE shape RENAME ATTRIBUTE id TO key CASCADE"},
		{before: parent, sinceSnapshot: heir, change: "ALTER TABLE above RENAME id TO key"},
		{before: "CREATE TABLE t (id int PRIMARY KEY, v text)", sinceSnapshot: "ALTER TABLE t ADD g text GENERATED ALWAYS AS (lie(v)) STORED", change: "ALTER TABLE t ALTER id TYPE bigint"},
	} {
		t.Logf("%+v", c)
		p.replayed(s, "DROP TABLE IF EXISTS t, above", c.before)
		if c.sinceSnapshot != "" {
			postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
			p.do(c.sinceSnapshot)
			_, err := client.Exec(t.Context(), c.change)
			if pg, ok := errors.AsType[*pgconn.PgError](err); p.major() < 18 && (!ok || pg.Code != "40001") {
				t.Errorf("%s with an old snapshot: %v, want 40001", c.change, err)
			}
			postgrestest.Exec(t, client, "ROLLBACK")
		}
		p.replayed(s, c.change, "SET LOCAL TimeZone = 'Asia/Tokyo'; SET LOCAL DateStyle = German; SET LOCAL extra_float_digits = -5; INSERT INTO t VALUES ('1'); UPDATE t SET v = 'b'")
		p.same("t")
	}
}

// TestUnknownFormOfAClause: a server that stores an expression in another form gets no trigger that would report something else.
func TestUnknownFormOfAClause(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t (id int, v text)")
	const report = "SELECT quorate.report_clause('t'::regclass, '{1}', '{2}', true, false, NULL)"
	postgrestest.Exec(t, p.source, report)
	for _, field := range []string{":varattnosyn", ":varnosyn", ":row_typeid", ":funcid"} {
		postgrestest.Exec(t, p.source, "BEGIN; UPDATE pg_trigger SET tgqual = quorate.node_tree(replace(tgqual, '"+field+" ', ':other ')) WHERE tgrelid = 'quorate.generated_template'::regclass")
		_, err := p.source.Exec(t.Context(), report)
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != "0A000" {
			t.Errorf("without %s: %v, want 0A000", field, err)
		}
		postgrestest.Exec(t, p.source, "ROLLBACK")
	}
}

// TestRowsBesideConstraintsThatAreNotValid: the rows of a rewrite and those of a repair may violate such a constraint.
func TestRowsBesideConstraintsThatAreNotValid(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE DOMAIN amount AS int; CREATE TABLE t (id int PRIMARY KEY, author int, n amount, v text); INSERT INTO t VALUES (1, NULL, -1, 'old'), (2, 7, 1, 'new')",
		"ALTER TABLE t ADD CHECK (v <> 'old') NOT VALID", "ALTER DOMAIN amount ADD CHECK (VALUE > 0) NOT VALID")
	if p.major() >= 18 {
		p.carried(s, "ALTER TABLE t ADD CONSTRAINT has_author NOT NULL author NOT VALID")
	}
	p.carried(s, "ALTER TABLE t ADD words tsvector GENERATED ALWAYS AS (to_tsvector('english', v)) STORED")
	p.do("BEGIN; UPDATE t SET author = 1, n = 1, v = 'undone' WHERE id = 1; COMMIT")
	undo := p.transactions()
	p.apply(s, undo)
	// The leader gets its former row back, as the region has it that supplies the rows of a repair.
	p.do(`BEGIN; UPDATE pg_class SET relchecks = 0 WHERE oid = 't'::regclass; UPDATE pg_attribute SET attnotnull = false WHERE attrelid = 't'::regclass AND attname = 'author';
		UPDATE t SET author = NULL, v = 'old' WHERE id = 1; COMMIT`)
	p.drop()
	want := shape(t, p.target)
	if err := p.repair(s, undo, nil); err != nil {
		t.Fatal(err)
	}
	p.same("t")
	if got := shape(t, p.target); got != want {
		t.Errorf("the table is\n%s\nwant\n%s", got, want)
	}
}

// TestDefaultsThatWrite: what such a default writes happens once, or the command is refused.
func TestDefaultsThatWrite(t *testing.T) {
	p, s := installed(t)
	p.carried(s, `CREATE TABLE counter (last int); INSERT INTO counter VALUES (0);
		CREATE FUNCTION next_number() RETURNS int LANGUAGE sql AS 'UPDATE public.counter SET last = last + 1 RETURNING last';
		CREATE FUNCTION wrapped() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN public.next_number(); END';
		CREATE FUNCTION disguised() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.next_number(); END';
		CREATE FUNCTION dice() RETURNS int LANGUAGE sql AS 'SELECT (random() * 6)::int'; CREATE DOMAIN numbered AS int DEFAULT wrapped()`)
	for statement, refused := range map[string]bool{
		"ALTER TABLE t ADD number int DEFAULT next_number()":                                        false,
		"ALTER TABLE t ALTER id TYPE bigint; ALTER TABLE t ADD number int DEFAULT next_number()":    false,
		"UPDATE counter SET last = 0; ALTER TABLE t ALTER id TYPE bigint, ADD d int DEFAULT dice()": false,

		"ALTER TABLE t ALTER id TYPE bigint, ADD number int DEFAULT wrapped()":                        true,
		"ALTER TABLE t ALTER id TYPE bigint, ADD number numbered":                                     true,
		"ALTER TABLE t ALTER id TYPE bigint USING id + 0 * next_number()":                             true,
		"SET LOCAL quorate.compute_rewrites = on; ALTER TABLE t ADD number int DEFAULT next_number()": true,
		"ALTER TABLE t ADD number int DEFAULT disguised()":                                            true,
	} {
		p.carried(s, `DROP TABLE IF EXISTS t, lines; CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE lines (id int REFERENCES t);
			INSERT INTO t VALUES (1), (2); INSERT INTO lines VALUES (1)`)
		if refused {
			p.refusal("0A000", statement)
		} else {
			p.carried(s, statement)
		}
	}
}
