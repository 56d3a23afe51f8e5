package replay

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
)

// generatedShapes are tables t with the columns id, v and n, and with generated ones. LIE stands for a function of v.
var generatedShapes = []string{
	"(id int PRIMARY KEY, v text, n int, g text GENERATED ALWAYS AS (LIE(v)) STORED, twice int GENERATED ALWAYS AS (n * 2) STORED)",
	"(id int PRIMARY KEY, v text, n int, g text NOT NULL UNIQUE GENERATED ALWAYS AS (only_there(LIE(v) || id::text)) STORED, number int GENERATED ALWAYS AS IDENTITY)",
	"(id int, v text, n int, g text GENERATED ALWAYS AS (LIE(v)) STORED)",
	"(id int, v text, n int, g text PRIMARY KEY GENERATED ALWAYS AS (id::text || LIE(v)) STORED)",
	"(id int PRIMARY KEY, v text, n int, g text GENERATED ALWAYS AS (LIE(v)) STORED); ALTER TABLE t REPLICA IDENTITY FULL, ALTER g SET STORAGE EXTERNAL, ALTER v SET STORAGE EXTERNAL",
	`(id int PRIMARY KEY, v text, n int, g text GENERATED ALWAYS AS (LIE(v)) STORED) PARTITION BY HASH (id);
		CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1)`,
	`(id int PRIMARY KEY, v text, n int, g text GENERATED ALWAYS AS (LIE(v)) STORED); ALTER TABLE t OWNER TO pg_monitor, DISABLE TRIGGER ALL;
		CREATE TRIGGER touch BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION touch()`,
}

const generatedSetup = lies + `; CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; CREATE TABLE other (id int);
	CREATE FUNCTION whim(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1 || random(); END'`

// writeGenerated runs transactions of random statements on t, whose ids are below 100 or negative.
func (p *pair) writeGenerated(random *rand.Rand, transactions int) {
	p.t.Helper()
	for range transactions {
		statements := []string{"SET LOCAL session_replication_role = " + []string{"origin", "replica"}[random.IntN(2)]}
		for range 1 + random.IntN(5) {
			from := random.IntN(40)
			some := fmt.Sprintf("id BETWEEN %d AND %d", from, from+random.IntN(12))
			absent := fmt.Sprintf("generate_series(%d, %d) i WHERE i NOT IN (SELECT id FROM t)", from, from+random.IntN(12))
			statements = append(statements, []string{
				"INSERT INTO t (id, v, n) SELECT i, repeat('(\"a\\', CASE i % 5 WHEN 0 THEN 900 ELSE 1 END), 0 FROM " + absent,
				"INSERT INTO t (id, v, n) SELECT i, 'b', 0 FROM " + absent,
				"UPDATE t SET n = n + 1 WHERE " + some, "UPDATE t SET v = v WHERE " + some, "UPDATE t SET v = md5(v), n = 1 WHERE " + some,
				"UPDATE t SET id = -id - 100 * pg_current_xact_id()::text::bigint % 1000000 WHERE " + some + " AND -id - 100 * pg_current_xact_id()::text::bigint % 1000000 NOT IN (SELECT id FROM t)",
				"DELETE FROM t WHERE " + some, "INSERT INTO other VALUES (1)",
				"SAVEPOINT a; UPDATE t SET v = 'undone' WHERE " + some + "; ROLLBACK TO a",
				fmt.Sprintf("DO $$ BEGIN FOR i IN 1..3 LOOP BEGIN UPDATE t SET v = left(v, 5) || i WHERE id = %d + i %% 2; EXCEPTION WHEN no_data_found THEN END; END LOOP; END $$", from),
			}[random.IntN(10)])
		}
		p.do("BEGIN; " + strings.Join(statements, "; ") + "; COMMIT")
	}
}

// TestGeneratedValues: whatever a follower would compute for a stored generated column, it stores the leader's value.
func TestGeneratedValues(t *testing.T) {
	p, s := installed(t)
	p.carried(s, generatedSetup)
	for i, shape := range generatedShapes {
		random := rand.New(rand.NewPCG(1, uint64(i)))
		p.do("DROP TABLE IF EXISTS t; CREATE TABLE t "+strings.ReplaceAll(shape, "LIE", "whim"), "INSERT INTO t (id, v, n) SELECT i, 'a', 0 FROM generate_series(1, 20) i")
		if i == 2 { // rows that only their generated values tell apart
			p.do("INSERT INTO t (id, v, n) SELECT 7, 'a', 0 FROM generate_series(1, 9)", "DELETE FROM t WHERE id = 7 AND g > 'a0.5'")
		}
		p.do("COPY t (id, v, n) FROM PROGRAM 'seq -f %g,c,0 1000 2200' (FORMAT csv)")
		for _, tx := range p.transactions() {
			p.apply(s, []Transaction{tx})
		}
		for range 3 {
			p.writeGenerated(random, 8)
			p.apply(s, p.transactions())
			p.same("t")
		}
	}
	if left := one[int](t, p.target, "SELECT count(*)::int FROM pg_attribute WHERE attrelid = 't'::regclass AND attgenerated = 's'"); left != 1 {
		t.Errorf("the follower's table has %d generated columns", left)
	}
}

// withReportsChanged returns a transaction in which change has replaced each report of generated values by some.
func withReportsChanged(tx Transaction, change func(message []byte) [][]byte) Transaction {
	var body []byte
	for rest := tx.Payload.Body; len(rest) > 0; {
		size, n := binary.Uvarint(rest)
		messages := [][]byte{rest[:n+int(size)]}
		if rest[n] == 'M' && bytes.Contains(messages[0], []byte(entry.GeneratedPrefix)) {
			messages = change(messages[0])
		}
		body, rest = append(body, slices.Concat(messages...)...), rest[n+int(size):]
	}
	tx.Payload.Body, tx.Payload.Header.BodyBytes, tx.Payload.Header.Checksum = body, uint64(len(body)), entry.Checksum(0, body)
	return tx
}

// TestReportsMissingOrRepeated: such a report concerns its own row at most, which then has the value that this region computes.
func TestReportsMissingOrRepeated(t *testing.T) {
	p, s := installed(t)
	p.carried(s, generatedSetup)
	random := rand.New(rand.NewPCG(2, 0))
	drop := func(message []byte) [][]byte { return slices.Repeat([][]byte{message}, min(1, random.IntN(4))) }
	repeat := func(message []byte) [][]byte { return slices.Repeat([][]byte{message}, 1+random.IntN(2)) }
	for _, c := range []struct {
		function string
		change   func([]byte) [][]byte
		streamed bool
		computed bool // a row may have this region's value
	}{{"upper", drop, false, false}, {"upper", drop, true, false}, {"upper", repeat, true, false}, {"lie", drop, false, true}, {"lie", repeat, false, false}} {
		for _, shape := range []string{generatedShapes[0], generatedShapes[5]} {
			p.do("DROP TABLE IF EXISTS t; CREATE TABLE t "+strings.ReplaceAll(shape, "LIE", c.function), "INSERT INTO t (id, v, n) SELECT i, i, 0 FROM generate_series(1, 30) i")
			p.writeGenerated(random, 15)
			for _, tx := range p.transactions() {
				if tx = withReportsChanged(tx, c.change); c.streamed && !tx.Payload.MayChangeSchema() {
					tx = runAhead(t, s, tx, 200)
				}
				p.apply(s, []Transaction{tx})
			}
			if c.computed {
				p.same("(SELECT id, v, n, replace(replace(g, '" + p.destDB + "', ''), '" + p.sourceDB + "', '') FROM t)")
			} else {
				p.same("t")
			}
		}
	}
}

// TestRepairRestoresGeneratedValues: the rows that a repair fetches, and those that it replays, have the leader's values.
func TestRepairRestoresGeneratedValues(t *testing.T) {
	p, s := installed(t)
	p.do(generatedSetup, "CREATE TABLE t "+strings.ReplaceAll(generatedShapes[1], "LIE", "whim"), "INSERT INTO t (id, v) SELECT i, 'a' FROM generate_series(1, 4) i")
	p.apply(s, p.transactions())
	p.do("UPDATE t SET n = 1 WHERE id = 1", "DELETE FROM t WHERE id = 2")
	undo := p.transactions()
	p.do("INSERT INTO t (id, v) VALUES (2, 'b'), (5, 'b')", "UPDATE t SET v = 'c', number = DEFAULT WHERE id = 3", "UPDATE t SET n = 2")
	if err := p.repair(s, undo, p.transactions()); err != nil {
		t.Fatal(err)
	}
	p.same("t")
	if want, got := shape(t, p.source), shape(t, p.target); got != want {
		t.Errorf("the table is\n%s\nwant\n%s", got, want)
	}
}

// TestMergeIntoAParent: the fence does not keep PostgreSQL 15 from computing a column of a row that MERGE inserts.
func TestMergeIntoAParent(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t (id int, v text, n int, g text GENERATED ALWAYS AS (v) STORED)", "CREATE TABLE heir () INHERITS (t)",
		"MERGE INTO t USING (SELECT 1 AS id) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET n = 1 WHEN NOT MATCHED THEN INSERT (id, v) VALUES (1, 'a')")
	if got := one[string](t, p.source, "SELECT t::text FROM t"); got != "(1,a,,a)" {
		t.Errorf("the leader has %s", got)
	}
}

// TestReportsCannotBeForged: a client cannot have the function of the hidden trigger report a row that it has made up.
func TestReportsCannotBeForged(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t (id int PRIMARY KEY, v text, g text GENERATED ALWAYS AS (upper(v)) STORED)")
	const call = `TRUNCATE t; INSERT INTO t VALUES (1, 'a'); SELECT quorate_fence.report_row('t'::regclass, '{"forged": 1}', '(1,forged)')`
	p.refusal("42809", call)
	if p.sends(s, call+" OVER ()", "forged") {
		t.Error("the log has the row that was made up")
	}
}

// TestSmallUpdateStaysSmall: an update of a counter sends no large value, and a follower writes no more than the row for it.
func TestSmallUpdateStaysSmall(t *testing.T) {
	p, s := installed(t)
	p.carried(s, `CREATE TABLE t (id int PRIMARY KEY, number int GENERATED ALWAYS AS IDENTITY, title text, body text, views int, score int GENERATED ALWAYS AS (views * 2) STORED,
			words tsvector GENERATED ALWAYS AS (to_tsvector('english', title || ' ' || body)) STORED) WITH (fillfactor = 30, autovacuum_enabled = off);
		CREATE INDEX ON t USING gin (words);
		INSERT INTO t (id, title, body, views) SELECT i, 'a', (SELECT string_agg(left(md5(i || '.' || j), 7), ' ') FROM generate_series(1, 1000) j), 0 FROM generate_series(1, 20) i`)
	const written = `SELECT format('%s %s %s', pg_relation_size(reltoastrelid), pg_indexes_size(oid), (SELECT string_agg(xmin::text, ' ') FROM pg_attribute WHERE attrelid = c.oid))
		FROM pg_class c WHERE oid = 't'::regclass`
	before := one[string](t, p.target, written)
	p.do("UPDATE t SET views = views + 1 WHERE id = 1", "UPDATE t SET views = views + 1")
	for _, tx := range p.transactions() {
		if size := len(tx.Payload.Body); size > 3000 {
			t.Errorf("the entry has %d bytes", size)
		}
		p.apply(s, []Transaction{tx})
	}
	if after := one[string](t, p.target, written); after != before {
		t.Errorf("the follower's long values, indexes and columns were %s, and are %s", before, after)
	}
	p.carried(s, "UPDATE t SET title = 'b' WHERE id < 5; UPDATE t SET views = 9, body = body || ' more' WHERE id > 15")
	if after := one[string](t, p.target, written); after[strings.LastIndex(after, " "):] != before[strings.LastIndex(before, " "):] {
		t.Errorf("replay has written to the catalog, although it computes the same: %s, before %s", after, before)
	}
}

// TestSubscriberSeesEachChangeInItsPlace: a slot of a follower has the leader's changes, in their order.
func TestSubscriberSeesEachChangeInItsPlace(t *testing.T) {
	p := newPair(t)
	p.both(`CREATE TABLE orders (id int PRIMARY KEY, state text); INSERT INTO orders SELECT i, 'new' FROM generate_series(1, 70) i;
		CREATE TABLE outbox (event text); ALTER TABLE outbox REPLICA IDENTITY FULL; CREATE TABLE lines (id int PRIMARY KEY);
		CREATE TABLE users (name text PRIMARY KEY, number int GENERATED ALWAYS AS IDENTITY, visits int); INSERT INTO users (name) VALUES ('a')`)
	postgrestest.Exec(t, p.target, "CREATE PUBLICATION quorate FOR ALL TABLES", "SELECT pg_create_logical_replication_slot('"+p.destDB+"', 'pgoutput')")
	defer postgrestest.Exec(t, p.target, "SELECT pg_drop_replication_slot('"+p.destDB+"')")
	p.do("INSERT INTO lines VALUES (1); UPDATE users SET visits = 1; INSERT INTO outbox VALUES ('mail'); INSERT INTO lines VALUES (2); UPDATE outbox SET event = event; DELETE FROM outbox",
		"DO $$ BEGIN FOR i IN REVERSE 70..1 LOOP UPDATE orders SET state = 'paid' WHERE id = i; UPDATE orders SET state = 'sent' WHERE id = i; END LOOP; END $$",
		"UPDATE users SET number = DEFAULT; DELETE FROM orders WHERE id > 50")
	want := rowMessages(t, p.capture, p.sourceDB)
	s := p.connect()
	p.apply(s, p.transactions())
	if _, err := s.Flushed(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := rowMessages(t, p.target, p.destDB); len(want) < 160 || !slices.Equal(got, want) {
		t.Errorf("the subscriber of the replica gets %d changes that are not the %d of the publisher", len(got), len(want))
	}
}
