package verify

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

var (
	firstSeed = flag.Uint64("verify.seed", 1, "the first seed of TestGeneratedRepairs")
	seeds     = flag.Uint64("verify.seeds", 18, "how many seeds TestGeneratedRepairs plays")
)

// keyType is the type of a key column. value makes another value of each number, and respelled gives the same
// value another text.
type keyType struct{ declared, value, respelled string }

const mixedCase = "CASE %[1]s %% 2 WHEN 0 THEN 'K' ELSE 'k' END || md5((%[1]s)::text)"

// lastTypes have a value for every number, and firstTypes for those below 5.
var (
	lastTypes = []keyType{
		{"int", "%s", ""}, {"numeric", "%s", "%s * 1.0"}, {"text", mixedCase, ""}, {`varchar(40) COLLATE "C"`, mixedCase, ""},
		{"citext", mixedCase, "upper(%s::text)"}, {"address", mixedCase, "upper(%s::text)"}, {"ltree", "text2ltree('a.n' || %s)", ""},
		{`posix_text COLLATE "C"`, mixedCase, ""}, {"pair", "ROW(%s, NULL)::pair", ""}, {"int[]", "ARRAY[%s]", ""},
	}
	firstTypes = append([]keyType{{"mood", moodOf, ""}, {"own_mood", moodOf, ""}, {"bool", "%s > 1", ""}}, lastTypes...)
)

const moodOf = "('m' || %s)::mood"

var keyTypes = []string{
	"CREATE EXTENSION citext", "CREATE EXTENSION ltree", "CREATE DOMAIN address AS citext", `CREATE DOMAIN posix_text AS text COLLATE "POSIX"`,
	"CREATE TYPE pair AS (a int, b text)", "CREATE TYPE mood AS ENUM ('m0', 'm1', 'm2', 'm3', 'm4')", "CREATE DOMAIN own_mood AS mood",
	"CREATE FUNCTION suppress() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN IF tg_op = ''DELETE'' THEN RETURN OLD; END IF; RETURN NULL; END'",
}

// The layouts of a generated table. Each seed takes the next.
const (
	plainTable   = iota
	partitioned  // with a key, and one partition that is unlogged
	keyedLeaves  // only the partitions have keys
	halfDetached // in the leader alone
	hashedByEnum // each region has a row in another partition
	otherOrder   // the follower sorts the key in another way
	layouts
)

// generated is a table with a schema of its own. The column n tells its rows apart, whatever their keys are.
type generated struct {
	schema string
	layout int
	rows   int
	create []string // in both regions
	damage []string // in the follower
	leaves []string // with replicated rows
}

func generate(seed uint64) generated {
	rng := rand.New(rand.NewPCG(seed, 0))
	oneIn := func(n int) bool { return rng.IntN(n) == 0 }
	g := generated{schema: fmt.Sprint("s", seed), layout: int(seed % layouts), rows: 20 + rng.IntN(40)}
	table := g.schema + ".t"

	var columns, values, key []string
	add := func(name string, t keyType, number string) {
		columns, values = append(columns, name+" "+t.declared), append(values, fmt.Sprintf(t.value, "("+number+")"))
	}
	if g.layout == otherOrder {
		add("rank", keyType{declared: "rank", value: "('r' || %s)::rank"}, "n % 3")
		key = append(key, "rank")
	}
	for i := range rng.IntN(3) {
		key = append(key, fmt.Sprint("k", i))
		add(key[len(key)-1], firstTypes[rng.IntN(len(firstTypes))], fmt.Sprintf("n / %d %% 3", 2+3*i))
	}
	last := lastTypes[rng.IntN(len(lastTypes))]
	add("last", last, "n")
	key = append(key, "last")
	add("n", keyType{declared: "int", value: "%s"}, "n")
	add("note", keyType{declared: []string{"text", "int"}[rng.IntN(2)], value: "nullif(%s %% 2, 0)"}, "n")
	add("m", keyType{declared: "mood", value: moodOf}, "n % 5")
	add("part", keyType{declared: "int", value: "%s"}, "n % 2")

	by, bounds := "LIST (part)", []string{"IN (0)", "IN (1)"}
	switch g.layout {
	case plainTable, otherOrder:
		by, bounds = "", nil
	case hashedByEnum:
		by, bounds = "HASH (m)", nil
		for i := range 3 {
			bounds = append(bounds, fmt.Sprintf("WITH (MODULUS 3, REMAINDER %d)", i))
		}
		key = slices.Insert(key, rng.IntN(len(key)+1), "m")
	case partitioned, halfDetached:
		key = slices.Insert(key, rng.IntN(len(key)+1), "part")
	}
	primary := " ADD PRIMARY KEY (" + strings.Join(key, ", ") + ")"
	if oneIn(2) {
		primary += " INCLUDE (note)"
	}
	create := fmt.Sprintf("CREATE TABLE %s (%s)", table, strings.Join(columns, ", "))
	if by == "" {
		g.leaves = []string{table}
	} else {
		create += " PARTITION BY " + by
	}
	g.create = []string{"CREATE SCHEMA " + g.schema, create}
	for i, bound := range bounds {
		g.leaves = append(g.leaves, fmt.Sprint(table, i))
		g.create = append(g.create, fmt.Sprintf("CREATE TABLE %s PARTITION OF %s FOR VALUES %s", g.leaves[i], table, bound))
	}
	if g.layout == partitioned {
		g.create = append(g.create, fmt.Sprintf("CREATE UNLOGGED TABLE %s_local PARTITION OF %[1]s DEFAULT", table))
	}
	if g.layout != keyedLeaves {
		g.create = append(g.create, "ALTER TABLE "+table+primary)
	}
	insert := func(from, to int) string {
		return fmt.Sprintf("INSERT INTO %s SELECT %s FROM generate_series(%d, %d) n", table, strings.Join(values, ", "), from, to)
	}
	g.create = append(g.create, insert(1, g.rows))
	for _, leaf := range g.leaves {
		if g.layout == keyedLeaves {
			g.create = append(g.create, "ALTER TABLE "+leaf+primary)
		}
		g.create = append(g.create, "ALTER TABLE "+leaf+" SET (autovacuum_enabled = off)", "CREATE UNIQUE INDEX ON "+leaf+" (n)")
		if len(key) > 1 { // It tempts the planner. It is partial, because the planner itself looks into other indexes for their extremes.
			g.create = append(g.create, fmt.Sprintf("CREATE INDEX ON %s (%s) WHERE %[2]s IS NOT NULL", leaf, key[len(key)-1]))
		}
	}

	some := func() string { return fmt.Sprintf(" WHERE n %% 11 = %d", rng.IntN(11)) }
	kinds := []string{"DELETE FROM " + table + some(), "UPDATE " + table + " SET note = 7" + some(), insert(1000, 1003)}
	if last.respelled != "" {
		kinds = append(kinds, "UPDATE "+table+" SET last = "+fmt.Sprintf(last.respelled, "last")+some())
	}
	rng.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
	g.damage = kinds[:1+rng.IntN(len(kinds))]
	if seed%7 == 0 { // more than one outcome holds
		g.damage = append(g.damage, insert(2000, 2000+2*DifferencesMax+50))
	}
	if g.layout == partitioned {
		g.damage = append(g.damage, strings.Replace(insert(5000, 5000), "(n % 2) FROM", "9 FROM", 1))
	}
	for _, leaf := range g.leaves {
		if oneIn(3) {
			g.damage = append(g.damage, "CREATE TRIGGER suppress BEFORE INSERT OR DELETE ON "+leaf+" FOR EACH ROW EXECUTE FUNCTION suppress()",
				"ALTER TABLE "+leaf+" ENABLE ALWAYS TRIGGER suppress")
		}
	}
	if oneIn(2) {
		g.damage = append(g.damage, "ANALYZE "+table)
	}
	g.damage = append(g.damage, fmt.Sprintf("UPDATE pg_class SET reltuples = %s, relpages = 1 WHERE relnamespace = '%s'::regnamespace AND relkind IN ('r', 'i')",
		[]string{"0", "1", "1e6"}[rng.IntN(3)], g.schema))
	return g
}

// contents returns the text of each row by its n, without the code that is tested.
func (g generated) contents(t *testing.T, conn *pgx.Conn) map[int]string {
	t.Helper()
	all := map[int]string{}
	for _, leaf := range g.leaves {
		rows, _ := conn.Query(t.Context(), "SELECT n, t::text FROM ONLY "+leaf+" t")
		var n int
		var text string
		if _, err := pgx.ForEachRow(rows, []any{&n, &text}, func() error { all[n] = text; return nil }); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

func value[T any](t *testing.T, conn *pgx.Conn, query string, args ...any) (v T) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), query, args...).Scan(&v); err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	return v
}

// interruptDetach leaves the detaching of a partition pending.
func interruptDetach(t *testing.T, conn *pgx.Conn, parent, partition string) {
	t.Helper()
	reader := postgrestest.Connect(t, shared.Server(t), conn.Config().Database)
	defer reader.Close(t.Context())
	postgrestest.Exec(t, reader, "BEGIN", "LOCK TABLE ONLY "+parent+" IN ACCESS SHARE MODE")
	postgrestest.Exec(t, conn, "SET lock_timeout = '10ms'")
	_, err := conn.Exec(t.Context(), "ALTER TABLE "+parent+" DETACH PARTITION "+partition+" CONCURRENTLY")
	postgrestest.Exec(t, conn, "RESET lock_timeout")
	if !value[bool](t, conn, "SELECT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = $1::text::regclass AND inhdetachpending)", partition) {
		t.Fatalf("the detaching of %s is not pending: %v", partition, err)
	}
}

// TestGeneratedRepairs generates tables, keys, statistics and differences. Equal tables must be called equal, and
// others not. No part may take a row from the follower that the leader has, or read past the key's index.
func TestGeneratedRepairs(t *testing.T) {
	p := newTwo(t, keyTypes...)
	postgrestest.Exec(t, p.here, "CREATE TYPE rank AS ENUM ('r0', 'r1', 'r2')")
	postgrestest.Exec(t, p.there, "CREATE TYPE rank AS ENUM ('r2', 'r0', 'r1')")
	here, there := readerOf(t, p.here), readerOf(t, p.there)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		passed := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			p.t = t
			g := generate(seed)
			defer func() {
				if t.Failed() {
					t.Logf("-verify.seed=%d -verify.seeds=1 plays this again:\n%s", seed, strings.Join(slices.Concat(g.create, g.damage), ";\n"))
				}
			}()
			postgrestest.Exec(t, p.here, g.create...)
			postgrestest.Exec(t, p.there, g.create...)
			if g.layout == halfDetached {
				interruptDetach(t, p.here, g.schema+".t", g.leaves[0])
			}
			tables, err := p.leader.Tables(t.Context(), "")
			if err != nil {
				t.Fatal(err)
			}
			r := generatedRun{two: p, generated: g, readers: [2]*Reader{here, there}, rowsMax: 7 + int(seed%13), leaders: g.contents(t, p.here),
				tables: slices.DeleteFunc(tables, func(t Table) bool { return t.Schema != g.schema })}
			if g.layout != otherOrder && !r.equal() {
				t.Fatal("equal tables are called different")
			}
			postgrestest.Exec(t, p.there, g.damage...)
			if r.equal() {
				t.Fatal("the differences are not found")
			}
			if problem := r.repair(); g.layout == otherOrder {
				if problem == "" {
					t.Error("the repair of a table in another order reports no problem")
				}
			} else if problem != "" || !maps.Equal(g.contents(t, p.there), r.leaders) || !r.equal() {
				t.Errorf("the tables differ after the repair, which reports %q", problem)
			}
			for _, conn := range []*pgx.Conn{p.here, p.there} {
				postgrestest.Exec(t, conn, "DROP SCHEMA "+g.schema+" CASCADE")
			}
		})
		if !passed {
			return
		}
	}
}

type generatedRun struct {
	*two
	generated
	readers [2]*Reader
	tables  []Table
	rowsMax int
	leaders map[int]string
}

// replay compares what was sent, and checks what must hold after each part.
func (r generatedRun) replay() []Outcome {
	const otherScans = `SELECT coalesce(sum(pg_stat_get_xact_numscans(c.oid)), 0)::int8 FROM pg_class c
		WHERE c.relnamespace = $1::text::regnamespace AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indexrelid = c.oid AND i.indisprimary)`
	return r.replayed(func(compare func()) {
		before := r.contents(r.t, r.there)
		scans := value[int64](r.t, r.there, otherScans, r.schema)
		compare()
		if now := value[int64](r.t, r.there, otherScans, r.schema); now != scans {
			r.t.Fatalf("a part has made %d scans of a table, or of another index than that of the key", now-scans)
		}
		if sorts := value[string](r.t, r.there, "SHOW enable_sort"); sorts != "on" {
			r.t.Fatal("a part has left replay with the planner's settings of the comparison")
		}
		after := r.contents(r.t, r.there)
		for n, row := range r.leaders {
			if before[n] != "" && after[n] == "" {
				r.t.Fatalf("a repair has deleted the row %s, which the leader has", row)
			}
		}
	})
}

// equal compares all rows through the log and by Readers, which must agree.
func (r generatedRun) equal() bool {
	equal, count := true, 0
	for _, table := range r.tables {
		for after := []string(nil); ; {
			sent, err := r.leader.rows(r.t.Context(), &Part{Kind: Rows, Table: &table, After: after}, r.rowsMax, nil)
			if err != nil {
				r.t.Fatal(err)
			}
			o := r.replay()[0]
			own, err := r.readers[0].Next(r.t.Context(), table, after, r.rowsMax)
			theirs := r.readers[1].Read(r.t.Context(), own)
			if err != nil || o.Problem != "" || theirs.Problem != "" || own.Digest != sent.Digest || (theirs.Digest == own.Digest) != o.Equal {
				r.t.Fatalf("the log gives %+v for %+v, and Readers give %+v and %+v, %v", o, sent, own, theirs, err)
			}
			equal, count = equal && o.Equal, count+int(sent.Count)
			if after = sent.Through; after == nil {
				break
			}
		}
	}
	if count != r.rows {
		r.t.Fatalf("the ranges have %d rows, and the table has %d", count, r.rows)
	}
	return equal
}

// repair returns the last problem that no later part has superseded.
func (r generatedRun) repair() (problem string) {
	var last Outcome
	reported := func(context.Context, int) (map[string][]Difference, error) {
		last = r.replay()[0]
		return map[string][]Difference{"there": last.Differences}, nil
	}
	for _, table := range r.tables {
		for after := []string(nil); ; {
			listed, err := r.leader.rows(r.t.Context(), &Part{Kind: Keys, Table: &table, After: after}, r.rowsMax, nil)
			if err == nil {
				err = r.leader.Repair(r.t.Context(), listed, reported)
			}
			if _, skipped := errors.AsType[*SkippedError](err); skipped {
				problem = err.Error()
			} else if err != nil {
				r.t.Fatal(err)
			} else if last.Problem != "" {
				problem = last.Problem
			}
			if after = listed.Through; after == nil {
				break
			}
		}
	}
	return problem
}

func TestTablesAndUnfinishedCommands(t *testing.T) {
	p := newTwo(t, "CREATE EXTENSION citext", "CREATE TABLE users (email citext PRIMARY KEY)", "CREATE TABLE plain (id int PRIMARY KEY, n int)",
		"CREATE TABLE covering (id int, note text, PRIMARY KEY (id) INCLUDE (note))", "CREATE TABLE bare (id int) PARTITION BY LIST (id)",
		"CREATE TABLE events (id int PRIMARY KEY) PARTITION BY RANGE (id)", "CREATE TABLE old PARTITION OF events FOR VALUES FROM (0) TO (10)",
		"CREATE TABLE new PARTITION OF events FOR VALUES FROM (10) TO (20)", "CREATE INDEX dropped ON plain (n)", "CREATE INDEX sound ON plain (n, id)",
		"INSERT INTO plain VALUES (1, 0), (2, 0)", "INSERT INTO covering VALUES (1, NULL), (2, NULL)", "INSERT INTO events VALUES (1), (11)")
	interruptDetach(t, p.here, "events", "old")

	t.Run("a partitioned table stands for its partitions", func(t *testing.T) {
		wanted, err := p.leader.Expand(t.Context(), []string{"public.events", "public.bare", "public.users"})
		if err != nil || !wanted["public.old"] || !wanted["public.new"] || !wanted["public.users"] || wanted["public.plain"] {
			t.Errorf("got %v, %v", wanted, err)
		}
		_, err = p.leader.Expand(t.Context(), []string{"public.none"})
		if _, unknown := errors.AsType[*UnknownTableError](err); !unknown {
			t.Errorf("an unknown table gives %v", err)
		}
	})

	t.Run("a repair of an old release is left out", func(t *testing.T) {
		for _, table := range []*Table{
			{Schema: "public", Name: "events", Key: []string{"id"}, Types: []string{"integer"}},
			{Schema: "public", Name: "plain", Only: true, Key: []string{"id"}, Types: []string{"integer"}},
		} {
			content, err := json.Marshal(Part{Version: 1, Kind: Repair, Table: table}) // it has seen no row
			if err != nil {
				t.Fatal(err)
			}
			postgrestest.Exec(t, p.there, "BEGIN")
			o, err := Compare(t.Context(), p.there, content)
			if left := value[int](t, p.there, "SELECT count(*) FROM "+table.String()); err != nil || left != 2 || o.Problem == "" {
				t.Errorf("%s keeps %d rows, want 2: %+v, %v", table, left, o, err)
			}
			postgrestest.Exec(t, p.there, "ROLLBACK")
		}
	})

	t.Run("what is unfinished in the leader is no difference", func(t *testing.T) {
		if _, err := p.here.Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY failed ON plain (n)"); err == nil {
			t.Fatal("the index was built")
		}
		postgrestest.Exec(t, p.here, "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'dropped'::regclass")
		postgrestest.Exec(t, p.there, "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'sound'::regclass")
		if _, err := p.leader.Schema(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := p.compared()[0].Differences; len(got) != 1 || got[0].Key[1] != "public.sound" {
			t.Errorf("found %v, want the index that is invalid in the follower alone", got)
		}
	})

	t.Run("a dropped partition is no failure", func(t *testing.T) {
		partition := p.table("new")
		postgrestest.Exec(t, p.here, "DROP TABLE new")
		if _, err := p.leader.Rows(t.Context(), partition, nil); !errors.Is(err, ErrDropped) {
			t.Errorf("got %v", err)
		}
	})
}
