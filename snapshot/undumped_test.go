package snapshot

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/verify"
)

var (
	firstHistory = flag.Uint64("snapshot.seed", 1, "the first seed of TestCopyIsCalledEqual")
	histories    = flag.Uint64("snapshot.seeds", 16, "how many seeds TestCopyIsCalledEqual plays")
)

// knownHistories has one case of each kind that a dump gets wrong. A version may refuse some of the commands.
const knownHistories = `
CREATE TABLE events (day int, v int) PARTITION BY LIST (day)
CREATE TABLE day1 PARTITION OF events FOR VALUES IN (1)
CREATE INDEX by_v ON ONLY events (v)
CREATE TABLE day2 PARTITION OF events FOR VALUES IN (2)
DROP TABLE day1
CREATE TRIGGER noted BEFORE UPDATE ON events FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
COMMENT ON TRIGGER noted ON day2 IS 'it''s here'
CREATE TABLE logs (n int NOT NULL, body text)
ALTER TABLE logs ADD CONSTRAINT positive CHECK (n > 0) NOT VALID
CREATE TABLE logs_1 () INHERITS (logs)
ALTER TABLE logs_1 ALTER n DROP NOT NULL
ALTER TABLE ONLY logs ALTER body SET STORAGE PLAIN
INSERT INTO logs_1 VALUES (NULL, NULL)
INSERT INTO logs_1 SELECT 1, string_agg(md5(g::text), '') FROM generate_series(1, 1000) g
CREATE TABLE adopted (body text, n int NOT NULL, CONSTRAINT positive CHECK (n > 0))
ALTER TABLE adopted INHERIT logs
ALTER TABLE adopted ALTER n DROP NOT NULL
CREATE TABLE logs_1_1 () INHERITS (logs_1)
ALTER TABLE ONLY logs ALTER n SET DEFAULT 1
CREATE FUNCTION doubled(int) RETURNS int IMMUTABLE RETURN $1 * 2
CREATE TABLE prices (net int, gross int GENERATED ALWAYS AS (net + 1) STORED)
CREATE TABLE prices_1 () INHERITS (prices)
CREATE TABLE prices_1_1 () INHERITS (prices_1)
CREATE INDEX ON prices_1 (gross)
INSERT INTO prices_1 VALUES (3)
ALTER TABLE ONLY prices_1 ALTER gross SET EXPRESSION AS (doubled(net))
CREATE TABLE named (id int NOT NULL)
CREATE UNIQUE INDEX named_id ON named (id)
ALTER TABLE named REPLICA IDENTITY USING INDEX named_id
DROP INDEX named_id`

// history returns commands that grow a hierarchy of tables, and change its members alone or with their descendants.
// Many of them fail, which does no harm.
func history(seed uint64) []string {
	rng := rand.New(rand.NewPCG(seed, 0))
	pick := func(all ...string) string { return all[rng.IntN(len(all))] }
	partitioned := seed%2 == 0
	commands := []string{"CREATE TABLE t0 (a int NOT NULL, b text, c int)"}
	if partitioned {
		commands[0] += " PARTITION BY LIST (a)"
	}
	tables := []string{"t0"}
	for n := range 60 {
		table, next := pick(tables...), fmt.Sprint("t", len(tables))
		alter := "ALTER TABLE " + pick("", "ONLY ") + table + " "
		column, check, trigger, index := pick("a", "b", "c"), pick("k1", "k2"), pick("g1", "g2"), pick("i1", "i2")
		if n%10 == 0 {
			tables = append(tables, next)
			if partitioned {
				commands = append(commands, fmt.Sprintf("CREATE TABLE %s PARTITION OF %s FOR VALUES IN (%d)%s", next, table, n, pick("", " PARTITION BY LIST (c)")))
			} else {
				commands = append(commands, fmt.Sprintf("CREATE TABLE %s (%s) INHERITS (%s)", next, pick("", "", "b text", "d int"), table))
			}
			continue
		}
		commands = append(commands, pick(
			alter+"ALTER "+column+pick(" SET NOT NULL", " DROP NOT NULL"),
			alter+"ALTER "+column+pick(" SET DEFAULT '1'", " SET DEFAULT '2'", " DROP DEFAULT", " SET (n_distinct = 5)"),
			alter+"ALTER b SET "+pick("STORAGE PLAIN", "STORAGE MAIN", "STORAGE EXTENDED", "COMPRESSION pglz", "COMPRESSION default"),
			alter+"ADD CONSTRAINT "+check+" CHECK (c > 0)"+pick("", " NOT VALID", " NOT VALID"),
			alter+pick("VALIDATE", "VALIDATE", "DROP")+" CONSTRAINT "+check,
			"COMMENT ON "+pick("CONSTRAINT "+check, "TRIGGER "+trigger)+" ON "+table+" IS 'noted'",
			"CREATE TRIGGER "+trigger+" BEFORE UPDATE ON "+table+" FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
			alter+pick("ENABLE", "DISABLE", "ENABLE ALWAYS")+" TRIGGER "+trigger,
			"CREATE "+pick("", "UNIQUE ")+"INDEX "+index+" ON "+pick("", "ONLY ")+table+" (a)",
			pick(alter+"REPLICA IDENTITY USING INDEX "+index, "DROP INDEX "+index),
			pick(alter+"ADD PRIMARY KEY (a, c)", alter+"NO INHERIT "+pick(tables...), alter+"INHERIT "+pick(tables...),
				alter+"DETACH PARTITION "+pick(tables...), "DROP TABLE "+tables[len(tables)-1]),
		))
	}
	return commands
}

// TestCopyIsCalledEqual generates histories of tables that inherit. The comparison of the regions must find no
// difference in a copy, nor in a copy of that copy.
func TestCopyIsCalledEqual(t *testing.T) {
	src, dst := servers(t)
	source := src.DSN(newDatabase(t, src, "s"))
	connect := func(dsn string) func(context.Context) (*pgx.Conn, error) {
		return func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, dsn) }
	}
	conn, err := connect(source)(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if err := catalog.Prepare(t.Context(), conn); err != nil {
		t.Fatal(err)
	}
	played := map[string][]string{}
	play := func(schema string, commands []string) {
		postgrestest.Exec(t, conn, "SET synchronous_commit = off", "CREATE SCHEMA "+schema, "SET search_path = "+schema)
		for _, command := range commands {
			if _, err := conn.Exec(t.Context(), command); err == nil {
				played[schema] = append(played[schema], command)
			}
		}
	}
	play("known", strings.Split(strings.TrimSpace(knownHistories), "\n"))
	for seed := *firstHistory; seed < *firstHistory+*histories; seed++ {
		play(fmt.Sprint("seed", seed), history(seed))
	}
	definitions := func(dsn string) map[string]string {
		r, err := verify.NewReader(t.Context(), connect(dsn))
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		seen := r.Read(t.Context(), verify.Part{Kind: verify.Objects})
		if seen.Problem != "" || len(seen.Each) == 0 {
			t.Fatalf("no definitions were read: %s", seen.Problem)
		}
		all := map[string]string{}
		for _, o := range seen.Each {
			all[strings.Join(o.Key, " ")] = o.Digest
		}
		return all
	}
	want := definitions(source)
	for generation := 1; generation <= 2 && !t.Failed(); generation++ {
		copied := dst.DSN(newWritable(t, dst, "d"))
		cfg := loadConfig(t, serve(t, &exporter{connString: source}, 0), copied)
		cfg.Prepare = catalog.Prepare
		if _, err := Load(t.Context(), cfg); err != nil {
			t.Fatalf("copy %d: %v", generation, err)
		}
		got, shown := definitions(copied), map[string]bool{}
		for _, some := range []map[string]string{want, got} {
			for object := range some {
				_, name, _ := strings.Cut(object, " ")
				if schema, _, _ := strings.Cut(name, "."); got[object] != want[object] && !shown[schema] {
					shown[schema] = true
					t.Errorf("copy %d differs in %s, after:\n%s", generation, object, strings.Join(played[schema], ";\n"))
				}
			}
		}
		source = copied
	}
}
