package replay

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

var (
	unfinishedSeed  = flag.Uint64("unfinished.seed", 1, "seed of TestInterruptedCommandsAtRandom")
	unfinishedSteps = flag.Int("unfinished.steps", 60, "number of its commands")
)

// Transactions for which a concurrent command waits, each in another phase.
const (
	aWriter   = "BEGIN; LOCK %s IN ROW EXCLUSIVE MODE"
	aReader   = "BEGIN; LOCK %s IN ACCESS SHARE MODE"
	aSnapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT '%s'"
)

// migration is a pair whose leader has a client of an ordinary role, and a session that gets in its way.
type migration struct {
	*pair
	s             *Session
	client, other *pgx.Conn
}

func newMigration(t *testing.T) *migration {
	p, s := installed(t)
	m := &migration{pair: p, s: s, client: postgrestest.Connect(t, p.server, p.sourceDB), other: postgrestest.Connect(t, p.server, p.sourceDB)}
	role := "migrator_" + p.sourceDB
	postgrestest.Exec(t, postgrestest.Connect(t, p.server, "postgres"), "CREATE ROLE "+role)
	p.agreeAfter(s, p.source, "GRANT CREATE ON SCHEMA public TO "+role)
	postgrestest.Exec(t, m.client, "SET ROLE "+role)
	return m
}

// interrupt runs a command that gives up if it has to wait for a transaction on a table.
func (m *migration) interrupt(sql, obstacle, table string) error {
	m.t.Helper()
	postgrestest.Exec(m.t, m.other, fmt.Sprintf(obstacle, table))
	postgrestest.Exec(m.t, m.client, "SET lock_timeout = '20ms'")
	_, err := m.client.Exec(m.t.Context(), sql)
	postgrestest.Exec(m.t, m.client, "RESET lock_timeout")
	postgrestest.Exec(m.t, m.other, "COMMIT")
	return err
}

// timesOut is interrupt for a command that must give up.
func (m *migration) timesOut(sql, obstacle, table string) {
	m.t.Helper()
	if pg, ok := errors.AsType[*pgconn.PgError](m.interrupt(sql, obstacle, table)); !ok || pg.Code != "55P03" {
		m.t.Fatalf("%s did not time out: %v", sql, pg)
	}
}

// settle does what the leader's sidecar does after commits, and compares the catalogs.
func (m *migration) settle(after string) {
	m.t.Helper()
	for range 100 { // autovacuum may be in the way
		complete, err := catalog.SendUnreported(m.t.Context(), m.source, true, 0)
		if err != nil {
			m.t.Fatal(err)
		}
		if complete {
			break
		}
	}
	m.agree(m.s, after)
}

// hasSent replays what the leader has done, and reports whether that has a text.
func (m *migration) hasSent(text string) (found bool) {
	m.t.Helper()
	for _, tx := range m.transactions() {
		found = found || bytes.Contains(tx.Payload.Body, []byte(text))
		m.apply(m.s, []Transaction{tx})
	}
	return found
}

func (m *migration) run(statements ...string) {
	m.t.Helper()
	m.agreeAfter(m.s, m.client, statements...)
}

// What an interrupted command leaves reaches the follower before the next command that depends on it, without the sidecar.
func TestInterruptedCommands(t *testing.T) {
	m := newMigration(t)
	m.run("CREATE TABLE events (day int, v int) PARTITION BY LIST (day); CREATE INDEX ON events (v); CREATE TABLE day1 (LIKE events); INSERT INTO day1 VALUES (1, 1), (1, 1)",
		"CREATE FUNCTION inner_one(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n'; CREATE FUNCTION outer_one(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT inner_one(n)'",
		"CREATE TABLE orders (id int PRIMARY KEY, customer int, note text); CREATE INDEX by_customer ON orders (customer); INSERT INTO orders VALUES (1, 1), (2, 1)",
		"CREATE MATERIALIZED VIEW totals AS SELECT customer FROM orders")

	m.timesOut("CREATE INDEX CONCURRENTLY ON day1 (v)", aWriter, "day1")
	m.run("ALTER TABLE events ATTACH PARTITION day1 FOR VALUES IN (1)", "DROP INDEX CONCURRENTLY day1_v_idx")

	// Among equal indexes ATTACH takes the oldest, which REINDEX CONCURRENTLY changes on the leader alone.
	m.run("CREATE TABLE day3 (LIKE events); CREATE INDEX elder ON day3 (v); CREATE INDEX younger ON day3 (v)", "REINDEX INDEX CONCURRENTLY elder",
		"ALTER TABLE events ATTACH PARTITION day3 FOR VALUES IN (3)", "DROP INDEX elder", "ALTER TABLE events DETACH PARTITION day3", "DROP INDEX younger")

	// Copies are numbered in the order of the OIDs, too.
	m.run("CREATE TABLE model (v int); CREATE UNIQUE INDEX strict ON model (v); CREATE INDEX lax ON model (v); ALTER TABLE model ADD CONSTRAINT now UNIQUE (v), ADD UNIQUE (v) DEFERRABLE",
		"REINDEX INDEX CONCURRENTLY strict", "REINDEX INDEX CONCURRENTLY now", "CREATE TABLE replica (LIKE model INCLUDING INDEXES)")
	m.run("CREATE TABLE hashed (v int) PARTITION BY HASH (v); CREATE INDEX first ON hashed (v); CREATE UNIQUE INDEX second ON hashed (v)")
	postgrestest.Exec(t, m.target, "BEGIN", "SET LOCAL session_replication_role = replica", "SET LOCAL quorate.bookkeeping = on",
		"DROP INDEX first", "CREATE INDEX first ON hashed (v)", "COMMIT") // A seeded region can have this order.
	m.run("CREATE TABLE even PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 0)",
		"CREATE TABLE odd (v int); ALTER TABLE hashed ATTACH PARTITION odd FOR VALUES WITH (MODULUS 2, REMAINDER 1)")

	m.timesOut("REINDEX INDEX CONCURRENTLY by_customer", aWriter, "orders")
	m.run("CREATE TABLE shadow (LIKE orders INCLUDING ALL)", "DROP INDEX by_customer_ccnew")

	// These commands make valid what REINDEX has left, before the sidecar has sent it.
	m.timesOut("REINDEX INDEX CONCURRENTLY by_customer", aWriter, "orders")
	postgrestest.Exec(t, m.client, "VACUUM FULL orders")
	m.run("COMMENT ON INDEX by_customer_ccnew IS 'valid'", "DROP INDEX by_customer_ccnew")
	m.timesOut("REINDEX INDEX CONCURRENTLY shadow_customer_idx", aReader, "shadow")
	postgrestest.Exec(t, m.client, "TRUNCATE shadow")
	m.settle("TRUNCATE after an interrupted REINDEX")

	m.timesOut("DROP INDEX CONCURRENTLY by_customer", aReader, "orders")
	m.run("ALTER INDEX by_customer RENAME TO aside", "CREATE INDEX CONCURRENTLY by_customer ON orders (customer, id)", "DROP INDEX CONCURRENTLY aside")

	// The follower reads no row for an index that has failed on its rows, and builds it when it becomes valid.
	failsWith(t, m.client, "23505", "CREATE UNIQUE INDEX CONCURRENTLY once ON orders (customer)")
	failsWith(t, m.client, "23505", "CREATE UNIQUE INDEX CONCURRENTLY once_in_total ON totals (customer)")
	m.settle("builds that have found duplicates")
	m.run("COMMENT ON INDEX once IS 'kept'", "UPDATE orders SET customer = id", "REFRESH MATERIALIZED VIEW totals")
	m.settle("a refresh")
	m.run("BEGIN; REINDEX INDEX once; ALTER TABLE orders ADD UNIQUE USING INDEX once; COMMIT")
	postgrestest.Exec(t, m.target, "SET enable_seqscan = off")
	if n := one[int](t, m.target, "SELECT id FROM orders WHERE customer = 2"); n != 2 {
		t.Errorf("the follower's index finds row %d", n)
	}
	if one[int](t, m.source, "SELECT current_setting('server_version_num')::int") < 170000 { // later versions do not find inner_one
		m.timesOut("CREATE INDEX CONCURRENTLY computed ON orders (outer_one(id))", aSnapshot, "orders")
		m.settle("a build on a function")
		postgrestest.Exec(t, m.client, "REINDEX INDEX CONCURRENTLY computed")
		m.settle("its repair")
	}

	// GIN finds fault with these indexes only when it builds them, with or without rows. So the follower cannot have them.
	m.run("CREATE TABLE papers (docs json[])")
	failsWith(t, m.client, "42883", "CREATE INDEX CONCURRENTLY given_up ON papers USING gin (docs)")
	failsWith(t, m.client, "42883", "CREATE INDEX CONCURRENTLY mended ON papers USING gin (docs)")
	postgrestest.Exec(t, m.client, "DROP INDEX CONCURRENTLY given_up", "INSERT INTO papers VALUES ('{1}')", "ALTER TABLE papers ALTER docs TYPE jsonb[]")
	m.settle("definitions that cannot be built")

	// An index of pg_toast has another name in each region.
	m.timesOut("REINDEX TABLE CONCURRENTLY shadow", aWriter, "shadow")
	m.settle("REINDEX TABLE")
	m.do("DROP INDEX " + one[string](t, m.source, "SELECT indexrelid::regclass::text FROM pg_index WHERE indexrelid::regclass::text LIKE 'pg\\_toast.%ccnew'"))
	if m.hasSent("pg_toast") {
		t.Error("dropping an index of pg_toast was sent")
	}
	failsWith(t, m.target, "55000", "SELECT quorate.drop_invalid_index('shadow_pkey_ccnew')")
	m.do("SELECT quorate.drop_invalid_index('shadow_pkey_ccnew')")
	m.settle("drop_invalid_index")

	m.run("CREATE TABLE day2 PARTITION OF events FOR VALUES IN (2) PARTITION BY LIST (v); CREATE TABLE day2a PARTITION OF day2 DEFAULT; INSERT INTO events VALUES (2, 2)")
	m.timesOut("ALTER TABLE events DETACH PARTITION day2 CONCURRENTLY", aReader, "events")
	m.agree(m.s, "an interrupted detaching")
	m.same("events", "day2")
	if behind := one[int](t, m.target, "SELECT count(*) FROM quorate.tables_to_settle(true)"); behind > 0 {
		t.Errorf("as the leader, the follower would send %d tables again", behind)
	}
	m.run("ALTER TABLE events DETACH PARTITION day2 FINALIZE", "ALTER TABLE events DETACH PARTITION day1 CONCURRENTLY")

	// A copy of an index that is still being built would exist on the leader alone.
	postgrestest.Exec(t, m.other, fmt.Sprintf(aWriter, "orders"))
	building, ended := postgrestest.Connect(t, m.server, m.sourceDB), make(chan error, 1)
	go func() {
		_, err := building.Exec(t.Context(), "CREATE INDEX CONCURRENTLY running ON orders (note)")
		ended <- err
	}()
	(&site{pair: m.pair}).await(m.source, "to_regclass('running') IS NOT NULL")
	failsWith(t, m.client, "40001", "CREATE TABLE early (LIKE orders INCLUDING INDEXES)")
	if complete, err := catalog.SendUnreported(t.Context(), m.source, true, 0); complete || err != nil || m.hasSent(entry.UnfinishedPrefix) {
		t.Errorf("a running build was sent, or is not looked at again: %v, %v", complete, err)
	}
	postgrestest.Exec(t, m.other, "COMMIT")
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	m.run("CREATE TABLE late (LIKE orders INCLUDING INDEXES)")
}

// Whatever is interrupted in whichever phase, and whatever follows it, replay goes on, and the catalogs are equal once
// the sidecar has looked.
func TestInterruptedCommandsAtRandom(t *testing.T) {
	m := newMigration(t)
	r := rand.New(rand.NewPCG(*unfinishedSeed, 0))
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	m.run("CREATE TABLE whole (k int, a int, b int) PARTITION BY LIST (k); CREATE INDEX ON whole (a); CREATE TABLE t0 (LIKE whole); CREATE TABLE t1 PARTITION OF whole FOR VALUES IN (1)")
	for step := range *unfinishedSteps {
		k := r.IntN(2)
		table := fmt.Sprint("t", k)
		indexes := one[[]string](t, m.source, "SELECT ARRAY(SELECT indexrelid::regclass::text FROM pg_index WHERE indrelid = $1::regclass ORDER BY indisvalid, 1) || '{none}'", table)
		index := indexes[min(r.IntN(len(indexes)), r.IntN(len(indexes)))] // mostly an invalid one
		fill := strings.NewReplacer("$t", table, "$i", index, "$k", fmt.Sprint(k), "$n", fmt.Sprint(step), "$c", pick("a", "b")).Replace
		var sql string
		var err error
		if r.IntN(5) < 2 {
			sql = fill(pick("CREATE INDEX CONCURRENTLY ON $t ($c)", "CREATE UNIQUE INDEX CONCURRENTLY ON $t ($c)", "CREATE INDEX CONCURRENTLY ON $t ((1 / $c)) WHERE k < 9",
				"REINDEX INDEX CONCURRENTLY $i", "REINDEX TABLE CONCURRENTLY $t", "DROP INDEX CONCURRENTLY $i", "ALTER TABLE whole DETACH PARTITION $t CONCURRENTLY"))
			blocked := table
			if strings.Contains(sql, "DETACH") {
				blocked = "ONLY whole"
			}
			err = m.interrupt(sql, pick(aWriter, aReader, aSnapshot), blocked)
		} else {
			sql = fill(pick("INSERT INTO $t VALUES ($k, $n % 3, $n)", "INSERT INTO $t VALUES ($k, $n, 0)", "DELETE FROM $t", "TRUNCATE $t", "REINDEX INDEX $i", "DROP INDEX $i",
				"ALTER INDEX $i RENAME TO renamed$n", "COMMENT ON INDEX $i IS '$n'", "ALTER INDEX $i SET (fillfactor = 50)", "CREATE TABLE copy$n (LIKE $t INCLUDING ALL)",
				"ALTER TABLE whole ATTACH PARTITION $t FOR VALUES IN ($k)", "ALTER TABLE whole DETACH PARTITION $t FINALIZE", "ALTER TABLE whole DETACH PARTITION $t",
				"ALTER TABLE $t ALTER $c TYPE int USING $c + 1", "ALTER TABLE $t ADD UNIQUE USING INDEX $i", "CREATE INDEX ON whole ($c)", "VACUUM FULL $t"))
			_, err = m.client.Exec(t.Context(), sql)
		}
		t.Log(sql, err)
		if pg, ok := errors.AsType[*pgconn.PgError](err); err != nil && (!ok || pg.Code == "40001" || pg.Code == "XX000" && pg.Where != "") {
			t.Fatalf("%s: %v", sql, err)
		}
		if r.IntN(4) == 0 {
			m.settle(fmt.Sprintf("step %d of seed %d", step, *unfinishedSeed))
		}
	}
	m.settle("all steps")
	m.same("t0", "t1")
}
