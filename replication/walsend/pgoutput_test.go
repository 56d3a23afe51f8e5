package walsend

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

var (
	firstSeed = flag.Uint64("walsend.seed", 1, "the first seed of TestStreamEqualsPgoutput")
	seeds     = flag.Uint64("walsend.seeds", 2, "how many seeds it tries")
)

const (
	columnsInOrder    = `id int NOT NULL, region text COLLATE "C" NOT NULL, n numeric(8,2), big text, mood mood, twice int GENERATED ALWAYS AS (id * 2) STORED, price price`
	columnsReordered  = `price price, big text, region text COLLATE "C" NOT NULL, twice int GENERATED ALWAYS AS (id * 2) STORED, mood mood, n numeric(8,2), id int NOT NULL`
	transactionsASeed = 120
)

var randomSchema = []string{
	"CREATE SCHEMA a; CREATE SCHEMA b",
	"CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE DOMAIN price AS numeric(6,1)",
	"CREATE TABLE a.t1 (" + columnsInOrder + ", PRIMARY KEY (id, region))",
	"CREATE TABLE b.t2 (" + columnsReordered + ", PRIMARY KEY (id, region))",
	"CREATE TABLE b.keyless (id int NOT NULL, region text NOT NULL, n numeric, big text, mood mood)",
	"CREATE TABLE a.root (" + columnsInOrder + ", PRIMARY KEY (id, region)) PARTITION BY RANGE (id)",
	"CREATE TABLE a.low PARTITION OF a.root FOR VALUES FROM (MINVALUE) TO (10)",
	"CREATE TABLE b.middle (" + columnsReordered + ") PARTITION BY RANGE (id); ALTER TABLE a.root ATTACH PARTITION b.middle FOR VALUES FROM (10) TO (30)",
	"CREATE TABLE b.teens PARTITION OF b.middle FOR VALUES FROM (10) TO (20)",
	"CREATE TABLE a.twenties PARTITION OF b.middle FOR VALUES FROM (20) TO (30)",
	"CREATE TABLE b.high (" + columnsReordered + "); ALTER TABLE a.root ATTACH PARTITION b.high FOR VALUES FROM (30) TO (MAXVALUE)",
	"CREATE PUBLICATION everything FOR ALL TABLES",
	"CREATE PUBLICATION roots FOR ALL TABLES WITH (publish_via_partition_root)",
	"CREATE PUBLICATION p1 FOR TABLE a.root WHERE (id % 2 = 0), a.t1 WHERE (region < 'a'), b.keyless WHERE (big IS NULL OR n > 4) WITH (publish_via_partition_root)",
	"CREATE PUBLICATION p2 FOR TABLE b.middle WHERE (id % 3 = 0), a.t1 WHERE (id > 20), b.t2 WITH (publish_via_partition_root)",
	"CREATE PUBLICATION p3 FOR TABLES IN SCHEMA b WITH (publish = 'insert, truncate')",
	"CREATE PUBLICATION narrow FOR TABLE a.root (id, region, big), b.t2 (id, region, mood) WHERE (id < 25) WITH (publish_via_partition_root)",
}

// Streams with different column lists for one table fail, so only narrow has any.
var randomStreams = [][]string{{"everything"}, {"roots"}, {"p1"}, {"p2"}, {"p3"}, {"narrow"}, {"p1", "p2"}, {"p3", "p2", "p1"}, {"everything", "p1"}}

// generator writes statements, some of which the server refuses.
type generator struct {
	*rand.Rand
	p     *publisher
	names int
}

func (g *generator) pick(from ...string) string { return from[g.IntN(len(from))] }

// table returns the name of a table that fulfils a condition on pg_class.
func (g *generator) table(condition string) string {
	rows, _ := g.p.client.Query(g.p.t.Context(), `SELECT oid::regclass::text FROM pg_class
		WHERE relkind IN ('r', 'p') AND relnamespace > 16384 AND relnamespace::regnamespace::text !~ '^(quorate|pg_)' AND `+condition+` ORDER BY oid`)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		g.p.t.Fatal(err)
	}
	if len(names) == 0 {
		return "missing"
	}
	return g.pick(names...)
}

func (g *generator) newName() string {
	g.names++
	return fmt.Sprintf("n%d", g.names)
}

// noise returns SQL for a text that does not compress, so that a long one is stored out of line.
func (g *generator) noise(blocks int) string {
	return fmt.Sprintf("(SELECT string_agg(md5(i || '-%d'), '') FROM generate_series(1, %d) i)", g.IntN(1000), blocks)
}

func (g *generator) change() string {
	t := g.table("true")
	some := fmt.Sprintf("id %% 5 = %d", g.IntN(5))
	switch n := g.IntN(20); {
	case n < 8:
		return fmt.Sprintf("INSERT INTO %s (id, region, n, big, mood) SELECT i, %s, i / 3.0, %s, %s FROM generate_series(%d, 40, %d) i ON CONFLICT DO NOTHING",
			t, g.pick("'eu'", "'US'", `E'ü''\\'`, "''", g.noise(70)), g.pick("NULL", "'small'", g.noise(100)), g.pick("NULL::mood", "'ok'::mood"), g.IntN(30), 3+g.IntN(9))
	case n < 15:
		return fmt.Sprintf("UPDATE %s SET %s WHERE %s", t, g.pick("n = n + 1", "id = id + 1", "id = 40 - id", "region = upper(region)", "big = NULL", "big = "+g.noise(100)), some)
	case n < 17:
		return fmt.Sprintf("DELETE FROM %s WHERE %s", t, some)
	case n < 19:
		return "TRUNCATE " + t + g.pick("", " CASCADE", " RESTART IDENTITY", ", "+g.table("NOT relispartition AND relkind = 'r'"))
	}
	return fmt.Sprintf("SELECT pg_logical_emit_message(true, 'app', 'message %d')", g.IntN(100))
}

func (g *generator) member(publication string) string {
	text := g.table("true")
	if publication == "narrow" {
		text += g.pick("", " (id, region)", " (region, id, big, n)")
	}
	return text + g.pick("", " WHERE (id % 2 = 1)", " WHERE (region > 'Z' AND id < 30)", " WHERE (length(region) > 100 OR id IN (1, 2, 3, 11, 12))", " WHERE (false)")
}

func (g *generator) command() string {
	// Without this pgoutput goes on sending a partition's rows under the old name of its root.
	const refresh = "; ALTER PUBLICATION roots SET (publish_via_partition_root = true)"
	t, publication, schema := g.table("true"), g.pick("p1", "p2", "p3", "narrow"), g.pick("a", "b")
	switch g.IntN(20) {
	case 0, 1:
		return fmt.Sprintf("ALTER PUBLICATION %s ADD TABLE %s", publication, g.member(publication))
	case 2:
		return fmt.Sprintf("ALTER PUBLICATION %s DROP TABLE %s", publication, g.table("oid IN (SELECT prrelid FROM pg_publication_rel)"))
	case 3:
		return fmt.Sprintf("ALTER PUBLICATION %s SET TABLE %s, %s", publication, g.member(publication), g.member(publication))
	case 4:
		return fmt.Sprintf("ALTER PUBLICATION %s %s TABLES IN SCHEMA %s", publication, g.pick("ADD", "DROP"), schema)
	case 5:
		return fmt.Sprintf("ALTER PUBLICATION %s SET (%s)", publication, g.pick("publish = 'insert, update, delete, truncate'", "publish = 'update, delete'",
			"publish = 'insert, update'", "publish_via_partition_root = true", "publish_via_partition_root = false"))
	case 6:
		return fmt.Sprintf("ALTER TABLE %s RENAME TO %s", t, g.pick(g.newName(), "t1", "t2", "low")) + refresh
	case 7:
		return fmt.Sprintf("ALTER TABLE %s SET SCHEMA %s", t, schema) + refresh
	case 8:
		return fmt.Sprintf("ALTER TABLE %s %s", t, g.pick("ADD extra int DEFAULT 7", "DROP extra", "RENAME price TO cost", "RENAME cost TO price", "ALTER n TYPE numeric(12,3)"))
	case 9:
		return fmt.Sprintf("ALTER TABLE %s REPLICA IDENTITY %s", g.table("NOT relispartition AND relkind = 'r'"), g.pick("FULL", "DEFAULT"))
	case 10:
		// Every partitioned table keeps a partition: the truncation of one without any is not sent.
		return fmt.Sprintf("ALTER TABLE %s DETACH PARTITION %s", g.table("relkind = 'p'"), g.table("relispartition AND oid NOT IN (SELECT min(inhrelid) FROM pg_inherits GROUP BY inhparent)"))
	case 11:
		return fmt.Sprintf("ALTER TABLE %s ATTACH PARTITION %s DEFAULT", g.table("relkind = 'p'"), g.table("NOT relispartition"))
	case 12:
		return fmt.Sprintf("CREATE TABLE %s.%s PARTITION OF %s DEFAULT", schema, g.newName(), g.table("relkind = 'p'"))
	case 13:
		return fmt.Sprintf("CREATE TABLE %s.%s %s", schema, g.pick(g.newName(), "t1", "t2"), g.pick("(LIKE "+t+" INCLUDING ALL)", "AS SELECT id, region, n, big, mood FROM "+t+" LIMIT 3"))
	case 14:
		return "DROP TABLE " + g.table("NOT relispartition AND relkind = 'r'")
	case 15: // these rewrite the table
		return fmt.Sprintf("ALTER TABLE %s %s", t, g.pick("ADD luck float DEFAULT random()", "DROP luck", "ADD serial_number serial", "ALTER n TYPE numeric(9,1) USING n + 1",
			"ALTER n TYPE numeric(10,2) USING extract(second FROM clock_timestamp())", "ADD stamp timestamptz DEFAULT now()"))
	case 16:
		return fmt.Sprintf("ALTER TABLE %s SET %s", g.table("NOT relispartition AND relkind = 'r'"), g.pick("LOGGED", "UNLOGGED"))
	case 17:
		return fmt.Sprintf("CREATE MATERIALIZED VIEW %s.%s AS SELECT id FROM %s", schema, g.newName(), g.table("relispartition"))
	case 18:
		return fmt.Sprintf("CREATE TABLE %s.%s (PRIMARY KEY (id, region)) INHERITS (%s)", schema, g.newName(), g.table("NOT relispartition AND relkind = 'r'"))
	}
	return "ALTER SCHEMA a RENAME TO c; ALTER SCHEMA b RENAME TO a; ALTER SCHEMA c RENAME TO b"
}

// transaction runs a few statements, and undoes those that fail and some others.
func (g *generator) transaction() {
	g.p.exec("BEGIN ISOLATION LEVEL " + g.pick("READ COMMITTED", "READ COMMITTED", "REPEATABLE READ"))
	for range 1 + g.IntN(4) {
		statement := g.change()
		if g.IntN(5) == 0 {
			statement = g.command()
		}
		g.p.exec("SAVEPOINT s")
		if _, err := g.p.client.Exec(g.p.t.Context(), statement); err != nil || g.IntN(20) == 0 {
			g.p.exec("ROLLBACK TO s")
		} else if testing.Verbose() {
			g.p.t.Log(statement)
		}
	}
	g.p.exec("COMMIT")
}

// native returns what the server's pgoutput sends.
func (p *publisher) native(options Options) []received {
	rows, _ := p.own.Query(p.t.Context(), `SELECT data FROM pg_logical_slot_peek_binary_changes(current_database(), NULL, NULL,
		'proto_version', '1', 'publication_names', $1, 'messages', $2)`, strings.Join(options.Publications, ","), fmt.Sprint(options.Messages))
	messages, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (m received, err error) { return m, row.Scan(&m.data) })
	if err != nil {
		p.t.Fatal(err)
	}
	return messages
}

func requireSameLines(t *testing.T, what string, got, want []string) {
	t.Helper()
	for i := range max(len(got), len(want)) {
		if i >= len(got) || i >= len(want) || got[i] != want[i] {
			around := func(lines []string) (text string) {
				for _, line := range lines[max(0, i-1):min(len(lines), i+2)] {
					text += fmt.Sprintf("\n\t%.400s", line)
				}
				return text
			}
			t.Fatalf("%s: message %d differs; got%s\nwant%s", what, i, around(got), around(want))
		}
	}
}

// TestStreamEqualsPgoutput streams when all SQL has run, so the catalogs are far ahead of the log.
func TestStreamEqualsPgoutput(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			p := newPublisher(t, randomSchema...)
			g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), p: p}
			for range transactionsASeed {
				if g.transaction(); g.IntN(40) == 0 {
					p.openTerm()
				}
			}
			p.capture()
			p.requireFactsInLog()
			p.setForNative(nil)
			kinds := make(map[byte]int)
			for i, publications := range randomStreams {
				command, cfg := start(0, i%2 == 0, publications...), p.config()
				cfg.Incarnation += g.Uint64N(2) // or another region has written the log
				got, err := p.stream(command, cfg)
				if err != nil {
					t.Fatalf("%s: %v", publications, err)
				}
				requireSameLines(t, fmt.Sprint(publications), transcript(got, false), transcript(p.native(command.Options), true))
				requireResumes(t, p, command, got, g.Rand)
				for _, m := range got {
					kinds[m.data[0]]++
				}
			}
			if len(kinds) != len("BCRYIUDTM") {
				t.Errorf("some kinds of message never occurred: %v", kinds)
			}
		})
	}
}

// requireResumes checks that a stream from a recorded position and a later start is the rest of
// the whole one, with the same LSNs.
func requireResumes(t *testing.T, p *publisher, command StartReplication, whole []received, random *rand.Rand) {
	t.Helper()
	command.Start = End(random.Uint64N(p.log.last)) - LSN(random.IntN(3))
	recorded, err := Advance(t.Context(), p.log, p.from, random.Uint64N(Through(command.Start)+1))
	if err != nil {
		t.Fatal(err)
	}
	cfg := p.config()
	cfg.From.Slot = recorded.Slot
	if cfg.From.Facts, err = DecodeFacts(recorded.Facts.Encode()); err != nil {
		t.Fatal(err)
	}
	rest, err := p.stream(command, cfg)
	if err != nil {
		t.Fatal(err)
	}
	withPositions := func(messages []received) []string {
		lines := transcript(messages, false)
		var result []string
		for i, m := range slices.DeleteFunc(slices.Clone(messages), func(m received) bool { return m.lsn == 0 }) {
			result = append(result, fmt.Sprintf("%016x %s", uint64(m.lsn), lines[i]))
		}
		return result
	}
	skipped := 0
	for i, m := range slices.DeleteFunc(slices.Clone(whole), func(m received) bool { return m.lsn == 0 }) {
		if m.data[0] == 'C' && m.lsn <= command.Start {
			skipped = i + 1
		}
	}
	want := withPositions(whole)[skipped:]
	requireSameLines(t, fmt.Sprint("from ", command.Start), withPositions(rest), want)
}

// Consumers look up defaults, keys and NOT NULL when a Relation message comes.
func TestRelationFollowsEachAlter(t *testing.T) {
	p := newPublisher(t, "CREATE TABLE t (id int PRIMARY KEY, a int NOT NULL, b int)", "ALTER TABLE t REPLICA IDENTITY FULL", "CREATE PUBLICATION p FOR TABLE t (id, a)")
	for i, command := range []string{"SELECT", "SELECT", "ALTER TABLE t ALTER a DROP NOT NULL", "ALTER TABLE t ALTER a SET DEFAULT 1",
		"ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (a, id)", "SELECT", "ALTER VIEW t RENAME a TO c"} {
		p.exec(command, fmt.Sprintf("INSERT INTO t VALUES (%d, 1, 2)", i))
	}
	p.capture()
	p.requireFactsInLog()
	command := start(0, false, "p")
	got, err := p.stream(command, p.config())
	if err != nil {
		t.Fatal(err)
	}
	want := p.native(command.Options)
	requireSameLines(t, "rows", transcript(got, false), transcript(want, true))
	kinds := func(messages []received) (text string) {
		for _, m := range messages {
			text += strings.Trim(string(m.data[0]), "BC")
		}
		return text
	}
	if kinds(got) != kinds(want) {
		t.Errorf("got messages %s, want %s", kinds(got), kinds(want))
	}
}
