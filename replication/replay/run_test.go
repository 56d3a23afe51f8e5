package replay

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
)

var mergeSeed = flag.Uint64("merge.seed", 1, "the seed of the random changes that replay merges")

// mergedShapes are tables with the columns id, u, n and big, by their names. # stands for the name.
var mergedShapes = []struct{ name, key, more string }{
	{"free", "int", ""},
	{"uniq", "int", "ALTER TABLE # ADD UNIQUE (u)"},
	{"expression", "int", "CREATE UNIQUE INDEX ON # (abs(u))"},
	{"partial", "int", "CREATE UNIQUE INDEX ON # (u) WHERE n > 0"},
	{"computed", "int", "ALTER TABLE # ADD twice int GENERATED ALWAYS AS (2 * u) STORED UNIQUE"},
	{"excluding", "int", "ALTER TABLE # ADD EXCLUDE USING gist (int4range(u, u + 1) WITH &&) WHERE (u IS NOT NULL)"},
	{"deferred", "int", "ALTER TABLE # ADD UNIQUE (u) DEFERRABLE"},
	{"scaled", "numeric", "ALTER TABLE # ADD UNIQUE (u)"}, // its keys can be equal and have different texts
	{"logged", "bigint", "ALTER TABLE # ADD UNIQUE (u), REPLICA IDENTITY FULL"},
	{"triggered", "int", `ALTER TABLE # ADD UNIQUE (u); CREATE TRIGGER each_row BEFORE INSERT OR UPDATE OR DELETE ON # FOR EACH ROW EXECUTE FUNCTION fail();
		CREATE TRIGGER once AFTER INSERT OR UPDATE OR DELETE ON # EXECUTE FUNCTION fail(); ALTER TABLE # ENABLE REPLICA TRIGGER each_row, ENABLE REPLICA TRIGGER once`},
}

// shuffler draws changes of these tables. Keys and unique values are so few that they change hands all the time.
type shuffler struct {
	*pair
	r *rand.Rand
}

func newShuffler(t *testing.T) shuffler {
	t.Logf("to repeat it: go test ./replication/replay -run '^%s$' -merge.seed=%d", t.Name(), *mergeSeed)
	p := newPair(t)
	p.both(`CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'a trigger has fired in replay'; END $$`,
		`CREATE FUNCTION try_each(statements text[]) RETURNS void LANGUAGE plpgsql AS $$ DECLARE one text; BEGIN FOREACH one IN ARRAY statements LOOP
			BEGIN EXECUTE one; EXCEPTION WHEN unique_violation OR exclusion_violation THEN NULL; END; END LOOP; END $$`)
	for _, shape := range mergedShapes {
		p.both(strings.ReplaceAll("CREATE TABLE # (u int, id "+shape.key+" PRIMARY KEY, n int, big text); ALTER TABLE # ALTER big SET STORAGE EXTERNAL; "+shape.more, "#", shape.name))
	}
	p.do("SET synchronous_commit = local")
	return shuffler{p, rand.New(rand.NewPCG(*mergeSeed, 0))}
}

func (g shuffler) oneOf(texts ...string) string { return texts[g.r.IntN(len(texts))] }
func (g shuffler) key() string                  { return fmt.Sprint(g.r.IntN(24), g.oneOf("", "", ".0")) }
func (g shuffler) big() string {
	return g.oneOf("NULL", "'small'", fmt.Sprintf("repeat('%d', 3000)", g.r.IntN(10)))
}

// statement draws a change, which may violate a constraint.
func (g shuffler) statement(table string) string {
	a, b, u := g.key(), g.key(), g.r.IntN(24)
	update := func(set, key string) string { return fmt.Sprintf("UPDATE %s SET %s WHERE id = %s;", table, set, key) }
	switch kind := g.r.IntN(40); {
	case kind < 12:
		return fmt.Sprintf("INSERT INTO %s (id, u, n, big) VALUES (%s, %d, %d, %s)", table, a, u, g.r.IntN(2), g.big())
	case kind < 19:
		return fmt.Sprintf("DELETE FROM %s WHERE id = %s", table, a)
	case kind < 25:
		return update(fmt.Sprint("n = ", g.r.IntN(3)), a)
	case kind < 31:
		return update(fmt.Sprint("u = ", u), a)
	case kind < 35:
		return update("big = "+g.big(), a)
	case kind < 38:
		return update("u = -u - 100", a) + update("u = -u - 200", b) + update(fmt.Sprintf("u = (SELECT -u - 200 FROM %s WHERE id = %s)", table, b), a) +
			update(fmt.Sprint("u = ", u), b)
	case kind < 39:
		return update("u = u + 1", "id AND id % 3 = 0")
	}
	return update("id = "+b, a)
}

// draw commits transactions on some tables, and returns them.
func (g shuffler) draw(transactions int, tables ...string) []Transaction {
	g.write(transactions, tables...)
	return g.transactions()
}

func (g shuffler) write(transactions int, tables ...string) {
	for range transactions {
		statements := make([]string, len(tables)*240/transactions)
		for i := range statements {
			statements[i] = g.statement(g.oneOf(tables...))
		}
		if _, err := g.source.Exec(g.t.Context(), "SELECT try_each($1)", statements); err != nil {
			g.t.Fatal(err)
		}
	}
}

// The tables must be equal without a second attempt, because pieces get none.
func TestMergedChangesAtRandom(t *testing.T) {
	g := newShuffler(t)
	s := g.connect()
	var tables []string
	for _, shape := range mergedShapes {
		tables = append(tables, shape.name)
	}
	for round := range 9 {
		if round%3 == 2 {
			tx := runAhead(t, s, g.draw(1, tables...)[0], 200_000)
			if g.apply(s, []Transaction{tx}); tx.Begun.Failed() {
				t.Fatal("the database has refused the pieces")
			}
		} else {
			batch := g.draw(8, tables...)
			for i := range batch {
				if g.r.IntN(3) == 0 {
					batch[i] = inFragments(batch[i], 1000)
				}
			}
			g.apply(s, batch)
		}
		g.same(tables...)
		if s.Stats().Retries != 0 {
			t.Fatal("the database has refused a merged run")
		}
	}
}

// Replay updates the rows in which an input of a generated column changes before the others. Here each of these rows takes
// a unique value that one of the others has just given up, so their updates must not share a statement.
func TestUniqueValuesChangeHandsBesideGeneratedColumn(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
		INSERT INTO t SELECT g, g, 0 FROM generate_series(0, 100) g`)
	p.do(`DO $$ BEGIN DELETE FROM t WHERE id = 0; FOR i IN 1..99 BY 2 LOOP
		UPDATE t SET u = -u WHERE id = i; UPDATE t SET u = i, n = 1 WHERE id = i + 1;
		END LOOP; END $$`)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("t")
	if s.Stats().Retries != 0 {
		t.Error("the database has refused the updates in the order in which replay first sent them")
	}
}

// Two rows exchange their unique generated values by way of a third value, so neither row's updates may become one.
func TestGeneratedValuesChangeHands(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TABLE t (id int PRIMARY KEY, u int, twice int GENERATED ALWAYS AS (2 * u) STORED UNIQUE); INSERT INTO t SELECT g, g FROM generate_series(0, 100) g`)
	p.do(`DO $$ BEGIN DELETE FROM t WHERE id = 0; FOR i IN 1..99 BY 2 LOOP
		UPDATE t SET u = -u WHERE id = i; UPDATE t SET u = i WHERE id = i + 1; UPDATE t SET u = i + 1 WHERE id = i;
		END LOOP; END $$`)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("t")
	if s.Stats().Retries != 0 {
		t.Error("the database has refused updates that replay had merged")
	}
}

// A queue of jobs inserts, locks and deletes each row, in a table with a generated column and a second unique one.
func TestAQueueWithAGeneratedColumnNeedsFewStatements(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TABLE jobs (id bigint PRIMARY KEY GENERATED ALWAYS AS IDENTITY, key text UNIQUE, locked timestamptz,
		available boolean GENERATED ALWAYS AS (locked IS NULL) STORED)`)
	p.do(`DO $$ BEGIN FOR i IN 1..300 LOOP
		INSERT INTO jobs (key) VALUES (i % 7 || CASE i % 10 WHEN 0 THEN ' of ' || i END); UPDATE jobs SET locked = now() WHERE id = i; DELETE FROM jobs WHERE id = i AND key IS NULL;
		END LOOP; END $$`)
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("jobs")
	if statements := statementsRun(t, s); statements == 0 || statements > 5 || s.Stats().Retries != 0 {
		t.Errorf("%d statements and %d retries for 300 jobs", statements, s.Stats().Retries)
	}
}

// statementsRun returns how often replay has run the statements that it has prepared for tables.
func statementsRun(t *testing.T, s *Session) int {
	return one[int](t, s.conn, "SELECT sum(generic_plans + custom_plans)::int FROM pg_prepared_statements WHERE starts_with(name, $1)", derivedPrefix)
}

// changedKeys returns the keys that a batch inserts, updates or deletes.
func changedKeys(t *testing.T, batch []Transaction) (keys []string) {
	reader := entry.NewReader(entry.NewRelationCache())
	for i := range batch {
		reader.Reset()
		reader.Feed(batch[i].Payload.Body)
		for {
			c, ok, err := reader.Next()
			if err != nil {
				t.Fatal(err)
			} else if !ok {
				break
			}
			if c.Op == entry.Delete {
				c.New = c.Old
			}
			keys = append(keys, string(c.New[1].Data))
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// For each key that a batch changes, the replica lacks the row that it should have, or has one that it should lack.
func TestMergedChangesFindExactlyTheirRows(t *testing.T) {
	g := newShuffler(t)
	s := g.connect()
	postgrestest.Exec(t, g.target, "SET session_replication_role = replica")
	for _, table := range []string{"free", "uniq"} {
		g.apply(s, g.draw(4, table))
		batch := g.draw(4, table)
		postgrestest.Exec(t, g.target, "CREATE TEMPORARY TABLE sound_"+table+" AS TABLE "+table)
		for _, key := range changedKeys(t, batch) {
			postgrestest.Exec(t, g.target, fmt.Sprintf("WITH gone AS (DELETE FROM %s WHERE id = %s RETURNING id) INSERT INTO %[1]s (id) SELECT %[2]s WHERE NOT EXISTS (TABLE gone)", table, key))
			g.refuses(s, batch, "table "+table+" differs in key "+key)
			postgrestest.Exec(t, g.target, fmt.Sprintf("DELETE FROM %s; INSERT INTO %[1]s TABLE sound_%[1]s", table))
		}
		g.apply(s, batch)
		g.same(table)
	}
}

func (p *pair) refuses(s *Session, batch []Transaction, although string) {
	p.t.Helper()
	err := s.Apply(p.t.Context(), batch)
	if conflict, ok := errors.AsType[*ConflictError](err); !ok || conflict.Key == "" {
		p.t.Fatalf("%s, and replay says: %v", although, err)
	}
	if err := s.Reopen(p.t.Context()); err != nil {
		p.t.Fatal(err)
	}
}

// An operator can have replay skip a transaction. Then the changes of a key may contradict each other.
func TestMergedChangesThatContradictEachOther(t *testing.T) {
	const insert, update, remove = "INSERT INTO t VALUES (0, 0)", "UPDATE t SET u = u - 1 WHERE id = 0", "DELETE FROM t WHERE id = 0"
	for _, changes := range [][3]string{{insert, remove, insert}, {remove, insert, remove}, {remove, insert, update}, {update, remove, insert}} {
		p := newPair(t)
		p.both("CREATE TABLE t (id int PRIMARY KEY, u int); INSERT INTO t SELECT g, g FROM generate_series(1, 50) g")
		if changes[0] != insert {
			p.both(insert)
		}
		p.do("DELETE FROM t WHERE id = 1; UPDATE t SET u = -u WHERE id > 0", changes[0], changes[1], changes[2])
		p.refuses(p.connect(), slices.Delete(p.transactions(), 2, 3), fmt.Sprintf("the second of %q is missing", changes))
	}
}

// rowMessages returns the inserts, updates and deletes that a replication slot has, without their tables' oids.
func rowMessages(t *testing.T, conn *pgx.Conn, slot string) []string {
	return one[[]string](t, conn, `SELECT array_agg(encode(substr(data, 1, 1) || substr(data, 6), 'escape') ORDER BY n)
		FROM pg_logical_slot_peek_binary_changes($1, NULL, NULL, 'proto_version', '1', 'publication_names', 'quorate') WITH ORDINALITY m (lsn, xid, data, n)
		WHERE chr(get_byte(data, 0)) IN ('I', 'U', 'D')`, slot)
}

func TestSubscriberSeesUnmergedChanges(t *testing.T) {
	g := newShuffler(t)
	s := g.connect()
	g.apply(s, g.draw(4, "uniq")) // the session has merged before the subscriber comes
	postgrestest.Exec(t, g.target, "CREATE PUBLICATION quorate FOR TABLE uniq", "SELECT pg_create_logical_replication_slot('"+g.destDB+"', 'pgoutput')")
	defer postgrestest.Exec(t, g.target, "SELECT pg_drop_replication_slot('"+g.destDB+"')")
	g.write(2, "uniq")
	want := rowMessages(t, g.capture, g.sourceDB)
	batch := g.transactions()
	g.apply(s, batch[:1])
	g.apply(s, []Transaction{runAhead(t, s, batch[1], pieceBytes)})
	if _, err := s.Flushed(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := rowMessages(t, g.target, g.destDB); len(want) < 64 || !slices.Equal(got, want) {
		t.Errorf("the subscriber of the replica gets %d changes that are not the %d of the publisher", len(got), len(want))
	}
}

// A shop's checkouts update what they have just inserted, and rows with a second unique value. A queue deletes what it has inserted.
func TestMergedChangesNeedFewStatements(t *testing.T) {
	const checkouts, rowsOfEach = 300, 7
	p := newPair(t)
	p.both(`CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, orders int, photo text); ALTER TABLE users ALTER photo SET STORAGE EXTERNAL;
		INSERT INTO users SELECT g, g || '@example.com', 0, repeat('x', 3000) FROM generate_series(0, 49) g;
		CREATE TABLE orders (id int PRIMARY KEY, state text); CREATE TABLE jobs (id int, kind text, PRIMARY KEY (kind, id))`)
	p.do(fmt.Sprintf(`DO $$ BEGIN FOR i IN 1..%d LOOP
		INSERT INTO orders VALUES (i, 'new'); INSERT INTO jobs VALUES (i, 'mail'), (i, 'ship'); UPDATE users SET orders = orders + 1 WHERE id = i %% 50;
		UPDATE orders SET state = 'paid' WHERE id = i; DELETE FROM jobs WHERE (id, kind) = (i, 'mail'); UPDATE orders SET state = 'sent' WHERE id = i;
		END LOOP; END $$`, checkouts))
	s := p.connect()
	p.apply(s, p.transactions())
	p.same("users", "orders", "jobs")
	if statements := statementsRun(t, s); statements == 0 || statements > 10 || s.Stats().Retries != 0 {
		t.Errorf("%d statements and %d retries for %d rows", statements, s.Stats().Retries, checkouts*rowsOfEach)
	}
}
