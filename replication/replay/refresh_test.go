package replay

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/test/eventually"
)

var (
	refreshSeed   = flag.Uint64("refresh.seed", 1, "seed of the generated views and refreshes")
	refreshRounds = flag.Int("refresh.rounds", 8, "how many views to generate")
)

// refreshed is what the log had of some concurrent refreshes.
type refreshed struct{ differences, wholes, bytes int }

// lastPart finds the version in the last message of a relation's contents.
var lastPart = regexp.MustCompile(`"last": true, .*"version": (\d)`)

// refreshes replays what the leader has committed, and compares the databases.
func (p *pair) refreshes(s *Session) (r refreshed) {
	p.t.Helper()
	for _, tx := range p.transactions() {
		for _, last := range lastPart.FindAllSubmatch(tx.Payload.Body, -1) {
			if string(last[1]) == "2" {
				r.differences++
			} else {
				r.wholes++
			}
		}
		// The state of the roles precedes the view's messages, and grows with the other tests that have used the server.
		_, contents, _ := bytes.Cut(tx.Payload.Body, []byte(entry.ContentsPrefix))
		r.bytes += len(contents)
		p.apply(s, []Transaction{tx})
	}
	p.carried(s, "SELECT")
	return r
}

// refresh runs statements, and fails unless they have sent so many differences and whole views.
func (p *pair) refresh(s *Session, differences, wholes int, statements ...string) refreshed {
	p.t.Helper()
	p.do(statements...)
	r := p.refreshes(s)
	if r.differences != differences || r.wholes != wholes {
		p.t.Errorf("%q: %d differences and %d whole views, want %d and %d", statements, r.differences, r.wholes, differences, wholes)
	}
	if left := one[int](p.t, p.source, "SELECT count(*)::int FROM pg_cursors WHERE name <> ''"); left != 0 {
		p.t.Errorf("%q: %d cursors are left", statements, left)
	}
	return r
}

const (
	refreshSource = `CREATE TABLE src (id int, n numeric, v text); INSERT INTO src SELECT g, 1.0, md5(g::text) FROM generate_series(1, 200) g`
	refreshView   = `CREATE MATERIALIZED VIEW m AS TABLE src; CREATE UNIQUE INDEX m_key ON m (id)`
	changeOne     = `UPDATE src SET v = random() WHERE id = 7`
)

func TestConcurrentRefreshSendsTheDifference(t *testing.T) {
	p, s := installed(t)
	p.forbidEventTriggers(s)
	p.carried(s, refreshSource, refreshView)
	const untouched = "SELECT xmin::text FROM m WHERE id = 100"
	before := one[string](t, p.target, untouched)
	for _, change := range []string{
		"SELECT",
		changeOne,
		"DELETE FROM src WHERE id < 5",
		"INSERT INTO src VALUES (1000, 'NaN', E'a\\\\b\"(,)\\t\\n'), (1001, NULL, '')",
		"UPDATE src SET id = 21 - id WHERE id IN (10, 11)",
		"UPDATE src SET n = 1.00 WHERE id = 20",
		"INSERT INTO src VALUES (NULL, 1, NULL), (NULL, 1, NULL), (NULL, NULL, NULL)",
		"SELECT",
		"DELETE FROM src WHERE ctid = (SELECT min(ctid) FROM src WHERE id IS NULL)",
		"DELETE FROM src WHERE id IS NULL",
	} {
		p.carried(s, change)
		if r := p.refresh(s, 1, 0, refreshNow); r.bytes > 1000 {
			t.Errorf("%s: the refresh takes %d bytes", change, r.bytes)
		}
	}
	if after := one[string](t, p.target, untouched); after != before {
		t.Error("the follower has written a row that has not changed")
	}

	p.refresh(s, 1, 0, "DO $$ BEGIN "+changeOne+"; "+refreshNow+"; END $$")
	p.refresh(s, 2, 0, "DO $$ BEGIN "+changeOne+"; "+refreshNow+"; COMMIT; "+changeOne+"; "+refreshNow+"; END $$")
	p.refresh(s, 1, 0, "BEGIN", changeOne, refreshNow, "ROLLBACK", "UPDATE src SET v = 'other' WHERE id = 8", refreshNow)
	p.refresh(s, 1, 0, "BEGIN", "SAVEPOINT s", changeOne, refreshNow, "ROLLBACK TO s", "DELETE FROM src WHERE id = 9", refreshNow, "COMMIT")
	p.refresh(s, 1, 0, "ALTER MATERIALIZED VIEW m RENAME id TO \"t. \"\"gone\"\"\"", changeOne, refreshNow)

	// The client's cursor must not be fetched with a superuser's rights.
	p.refresh(s, 1, 0, "BEGIN", "DECLARE quorate_former_rows CURSOR FOR SELECT 1 / (random() * 0)::int", changeOne, refreshNow,
		"DECLARE quorate_former_rows CURSOR FOR SELECT", "COMMIT")
}

func TestDifferenceInSeveralMessages(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE src AS SELECT g AS id, repeat(md5(g::text), 10) AS k, 0 AS n FROM generate_series(1, 5000) g",
		"CREATE MATERIALIZED VIEW m AS TABLE src; CREATE UNIQUE INDEX ON m (k)", "UPDATE src SET n = 1 WHERE id <= 2000")
	p.do(refreshNow)
	tx := p.transactions()[0]
	if keys, parts := bytes.Count(tx.Payload.Body, []byte(`"key": `)), bytes.Count(tx.Payload.Body, []byte(`"version": 2`)); keys != 3 || parts != 6 {
		t.Errorf("%d messages, of which %d have keys", parts, keys)
	}
	p.apply(s, []Transaction{inFragments(tx, 100_000)})
	p.same("m")
}

// refreshKeys are expressions of a number g, and whether a difference can have them as its key.
var refreshKeys = []struct {
	of   string
	fits bool
}{
	{"g::int2", true}, {"g * 10000000000", true}, {"(g / 7.0)::numeric(9, 3)", true}, {"g / 7.0::float8", true}, {"(g / 7.0)::float4", true},
	{`E' "(\\,'')' || g`, true}, {`(CASE WHEN g = 7 THEN '' ELSE g::text END)::varchar(9) COLLATE "C"`, true}, {"g::char(9)", true},
	{"int4send(g)", true}, {"md5(g::text)::uuid", true}, {"date '0001-01-09' - g", true}, {"time '1:00' + g * interval '1 us'", true},
	{"timestamp '2020-01-01' + g * interval '1.5 ms'", true}, {"to_timestamp(g * 1e7)", true}, {"inet '::' + g", true},
	{"g::positive", true}, {"('l' || g)::label", true},

	{"ARRAY[g]", false}, {"ROW(g)::boxed", false}, {"g * interval '1 day'", false}, {"g::oid::regclass", false}, {"to_jsonb(g)", false}, {"g::text::citext", false},
}

// refreshTypes creates the types of refreshKeys.
const refreshTypes = `CREATE EXTENSION citext; CREATE TYPE boxed AS (x int); CREATE DOMAIN positive AS int CHECK (VALUE > 0);
	DO $$ BEGIN EXECUTE format('CREATE TYPE label AS ENUM (%s)', (SELECT string_agg(quote_literal('l' || g), ', ') FROM generate_series(1, 60) g)); END $$`

func TestKeysOfADifference(t *testing.T) {
	p, s := installed(t)
	p.carried(s, refreshTypes, "CREATE TABLE src AS SELECT g, '' AS v FROM generate_series(1, 20) g")
	p.do("SET DateStyle = 'SQL, DMY'; SET extra_float_digits = -5; SET bytea_output = escape; SET TimeZone = 'Asia/Kolkata'")
	for i, key := range refreshKeys {
		p.do(fmt.Sprintf("CREATE MATERIALIZED VIEW m%d AS SELECT %s AS k, v FROM src; CREATE UNIQUE INDEX ON m%[1]d (k)", i, key.of))
	}
	p.do("UPDATE src SET v = 'new' WHERE g IN (7, 19)")
	p.apply(s, p.transactions())
	for i, key := range refreshKeys {
		p.do(fmt.Sprint("REFRESH MATERIALIZED VIEW CONCURRENTLY m", i))
		sent := p.transactions()
		if got := bytes.Contains(sent[0].Payload.Body, []byte(`"key": `)); got != key.fits {
			t.Errorf("%s: a difference is sent: %t", key.of, got)
		}
		p.apply(s, sent)
	}
	p.do("SET DateStyle = 'ISO, MDY'; SET extra_float_digits = 3; SET bytea_output = hex; RESET TimeZone")
	p.carried(s, "SELECT")
}

// TestRefreshSendsAllRows has the cases in which the difference is not certain, or not worth it.
func TestRefreshSendsAllRows(t *testing.T) {
	p, s := installed(t)
	p.carried(s, refreshSource, refreshView)
	p.refresh(s, 0, 1, "UPDATE src SET v = 'most' WHERE id > 50", refreshNow)
	p.refresh(s, 1, 1, "BEGIN", changeOne, refreshNow, changeOne, refreshNow, "COMMIT")
	p.refresh(s, 0, 1, "BEGIN ISOLATION LEVEL REPEATABLE READ", changeOne, refreshNow, "COMMIT")
	p.refresh(s, 0, 2, "BEGIN", "DROP MATERIALIZED VIEW m", refreshView, changeOne, refreshNow, "COMMIT")
	p.refresh(s, 0, 1, "BEGIN", changeOne, "REFRESH MATERIALIZED VIEW m", "DECLARE quorate_former_rows CURSOR FOR SELECT", "COMMIT")
	for _, change := range [][2]string{
		{"CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 2 * $1; END'; CREATE INDEX ON m (twice(id))", "DROP FUNCTION twice CASCADE"},
		{"CREATE EXTENSION tcn; ALTER EXTENSION tcn ADD MATERIALIZED VIEW m", "ALTER EXTENSION tcn DROP MATERIALIZED VIEW m"},
		{`DROP INDEX m_key; UPDATE src SET v = id; REFRESH MATERIALIZED VIEW m; CREATE UNIQUE INDEX ON m (v COLLATE "C")`, "CREATE UNIQUE INDEX ON m (id)"},
	} {
		p.carried(s, change[0])
		p.refresh(s, 0, 1, changeOne, refreshNow)
		p.carried(s, change[1])
		p.refresh(s, 1, 0, changeOne, refreshNow)
	}

	// An event trigger refreshes the view after the command has taken its snapshot.
	p.carried(s, `CREATE FUNCTION before_it() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
		IF current_setting('test.nested', true) = 'once' THEN
			SET LOCAL test.nested = '';
			UPDATE src SET id = 1000 WHERE id = 1; `+refreshNow+`; DELETE FROM src WHERE id = 1000;
			SET LOCAL quorate.in_refresh = on; -- Without this the outer command is refused.
		END IF; END $$`)
	p.do("CREATE EVENT TRIGGER before_it ON ddl_command_start EXECUTE FUNCTION before_it()")
	p.refresh(s, 1, 1, "BEGIN", "SET LOCAL test.nested = once", refreshNow, "COMMIT")
}

// A refresh takes its snapshot before it waits for another one. A row that the first inserts and the second deletes is in
// neither state that the second can see.
func TestRefreshBehindAnother(t *testing.T) {
	p, s := installed(t)
	p.carried(s, refreshSource, `CREATE MATERIALIZED VIEW m AS TABLE src UNION ALL SELECT 0, 0, '' WHERE current_setting('test.more', true) = 'on';
		CREATE UNIQUE INDEX ON m (id)`)
	second := postgrestest.Connect(t, p.server, p.sourceDB)
	p.do("BEGIN", "SET LOCAL test.more = on", refreshNow)
	ended := make(chan error, 1)
	go func() {
		_, err := second.Exec(t.Context(), refreshNow)
		ended <- err
	}()
	err := eventually.Poll(t.Context(), time.Minute, eventually.Pause{Min: time.Millisecond, Max: 50 * time.Millisecond}, func(ctx context.Context) error {
		return p.source.QueryRow(ctx, "SELECT FROM pg_locks WHERE relation = 'm'::regclass AND NOT granted").Scan()
	})
	p.do("COMMIT")
	if err := errors.Join(err, <-ended); err != nil {
		t.Fatal(err)
	}
	p.refresh(s, 1, 1)
}

// An ordinary role refreshes its view, whose types run its code in a follower. That follower stops if it lacks a row.
func TestDifferenceFindsExactlyItsRows(t *testing.T) {
	for _, column := range []string{"text", "checked"} {
		for _, lost := range []string{"id = 7", "id IS NULL"} {
			t.Run(column+", "+lost, func(t *testing.T) {
				p, s := installed(t)
				role := "owner_" + p.sourceDB
				postgrestest.Exec(t, postgrestest.Connect(t, p.server, "postgres"), "CREATE ROLE "+role)
				p.carried(s, "GRANT CREATE ON SCHEMA public TO "+role, "SET ROLE "+role, refreshSource, "INSERT INTO src VALUES (NULL, 1, '')",
					`CREATE FUNCTION ordinary() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RETURN NOT has_table_privilege('pg_authid', 'TRUNCATE'); END $$`,
					"CREATE DOMAIN checked AS text CHECK (ordinary())",
					"CREATE MATERIALIZED VIEW m AS SELECT id, v::"+column+" FROM src; CREATE UNIQUE INDEX ON m (id)")
				p.refresh(s, 1, 0, changeOne, refreshNow)
				postgrestest.Exec(t, p.target, "BEGIN", "UPDATE pg_class SET relkind = 'r', relhasrules = false, relreplident = 'f' WHERE oid = 'm'::regclass", "DELETE FROM m WHERE "+lost,
					"UPDATE pg_class SET relkind = 'm', relhasrules = true, relreplident = 'd' WHERE oid = 'm'::regclass", "COMMIT")
				p.do(changeOne, refreshNow, "RESET ROLE")
				conflict, ok := errors.AsType[*ConflictError](s.Apply(t.Context(), p.transactions()))
				if !ok || conflict.Table != "public.m" || conflict.Found != "0" {
					t.Errorf("replay has ended with %v", conflict)
				}
			})
		}
	}
}

// TestGeneratedRefreshes refreshes views with random keys in random transactions. The query gives other rows each time.
func TestGeneratedRefreshes(t *testing.T) {
	p, s := installed(t)
	t.Logf("-refresh.seed=%d", *refreshSeed)
	random := rand.New(rand.NewPCG(*refreshSeed, 0))
	p.carried(s, refreshTypes, "CREATE TABLE src (g int, half bool, n numeric, v text)")
	change := func() string {
		g := 1 + random.IntN(60)
		return fmt.Sprintf([]string{
			"DELETE FROM src WHERE g = %d",
			"INSERT INTO src SELECT %d, true, 1, 'new' WHERE NOT EXISTS (SELECT FROM src WHERE g = %[1]d)",
			"UPDATE src SET n = n * 1.0 WHERE g = %d",
			"UPDATE src SET half = CASE WHEN half THEN NULL ELSE true END WHERE g = %d",
			"UPDATE src SET v = repeat(md5(random()::text), 400) WHERE g = %d",
			"INSERT INTO src SELECT NULL, NULL, %d %% 2, NULL FROM generate_series(1, 2)",
			"DELETE FROM src WHERE ctid = (SELECT min(ctid) FROM src WHERE g IS NULL AND %d > 0)",
		}[random.IntN(7)], g)
	}
	differences := 0
	for range *refreshRounds {
		key := refreshKeys[random.IntN(len(refreshKeys))].of
		index := []string{"(k)", "(half, k)", "(k DESC) INCLUDE (n)", "(n, k)", "(k); CREATE UNIQUE INDEX ON m (half, k)"}[random.IntN(5)]
		t.Log(key, index)
		p.carried(s, "DROP MATERIALIZED VIEW IF EXISTS m; DELETE FROM src; INSERT INTO src SELECT g, true, 1, '' FROM generate_series(1, 50) g",
			"CREATE MATERIALIZED VIEW m AS SELECT CASE WHEN g > 0 THEN "+key+" END AS k, half, n, v, random() < 0.03 AS drawn FROM src; CREATE UNIQUE INDEX ON m "+index)
		for range 6 {
			script := []string{"BEGIN"}
			for range 1 + random.IntN(2) {
				step := []string{change(), change(), refreshNow}
				switch random.IntN(5) {
				case 0:
					step = append(append([]string{"SAVEPOINT s"}, step...), "ROLLBACK TO s")
				case 1:
					step = append(append([]string{"SAVEPOINT s"}, step...), "RELEASE s")
				}
				script = append(script, step...)
			}
			script = append(script, []string{"COMMIT", "COMMIT", "COMMIT", "ROLLBACK"}[random.IntN(4)])
			t.Log(strings.Join(script, "; "))
			p.do(script...)
			differences += p.refreshes(s).differences
			if random.IntN(4) == 0 {
				p.do("VACUUM FREEZE m")
			}
		}
	}
	if differences == 0 {
		t.Error("no refresh has sent a difference")
	}
}
