package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

var shared = postgrestest.Shared{}

func TestMain(m *testing.M) { postgrestest.Run(m, &shared) }

// two holds the databases of a leader and a follower. A table in the follower's
// database replaces the log: it receives what the leader sends.
type two struct {
	t         *testing.T
	leader    *Leader
	here      *pgx.Conn // of the leader, for changes
	there     *pgx.Conn
	collected int
}

func newTwo(t *testing.T, both ...string) *two {
	server := shared.Server(t)
	admin := postgrestest.Connect(t, server, "postgres")
	name := strings.ToLower(strings.NewReplacer("/", "_").Replace(t.Name()))
	postgrestest.Exec(t, admin, "CREATE DATABASE "+name+"_l", "CREATE DATABASE "+name+"_f")
	p := &two{t: t, here: postgrestest.Connect(t, server, name+"_l"), there: postgrestest.Connect(t, server, name+"_f")}
	for _, conn := range []*pgx.Conn{p.here, p.there} {
		if err := catalog.Prepare(t.Context(), conn); err != nil {
			t.Fatal(err)
		}
	}
	postgrestest.Exec(t, p.here, "CREATE TABLE quorate.sent (n serial, content text)", "ALTER FUNCTION quorate.send(text, text) RENAME TO send_to_log",
		"CREATE FUNCTION quorate.send(text, content text) RETURNS void LANGUAGE sql AS 'INSERT INTO quorate.sent (content) VALUES (content)'",
		"CREATE OR REPLACE FUNCTION quorate.shard() RETURNS text LANGUAGE sql AS $$ SELECT 'main' $$",
		"SELECT quorate.open_fence('main', 1, 1)")
	postgrestest.Exec(t, p.here, both...)
	postgrestest.Exec(t, p.there, both...)
	var err error
	if p.leader, err = NewLeader(context.Background(), postgrestest.Connect(t, server, name+"_l"), "run"); err != nil {
		t.Fatal(err)
	}
	return p
}

// compared replays in the follower everything that was sent since the last call.
func (p *two) compared() []Outcome {
	p.t.Helper()
	out := p.replayed(func(compare func()) { compare() })
	for _, o := range out {
		if o.Problem != "" {
			p.t.Errorf("part %d: %s", o.Number, o.Problem)
		}
	}
	return out
}

// replayed is compared for parts that may have a Problem. around is called within the transaction of each.
func (p *two) replayed(around func(compare func())) []Outcome {
	p.t.Helper()
	ctx := context.Background()
	rows, err := p.here.Query(ctx, "SELECT content FROM quorate.sent WHERE n > $1 ORDER BY n", p.collected)
	if err != nil {
		p.t.Fatal(err)
	}
	contents, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		p.t.Fatal(err)
	}
	p.collected += len(contents)
	var out []Outcome
	for _, c := range contents {
		postgrestest.Exec(p.t, p.there, "BEGIN", "SET LOCAL session_replication_role = replica")
		around(func() {
			o, err := Compare(ctx, p.there, []byte(c))
			if err != nil {
				p.t.Fatal(err)
			}
			out = append(out, o)
		})
		postgrestest.Exec(p.t, p.there, "COMMIT")
	}
	return out
}

// repair repairs the rows of a table after a key, and returns their number.
func (p *two) repair(t Table, after []string) (repaired int64) {
	p.t.Helper()
	reported := func(context.Context, int) (map[string][]Difference, error) {
		all := p.compared()
		repaired += all[len(all)-1].Repaired
		return map[string][]Difference{"there": all[len(all)-1].Differences}, nil
	}
	for {
		part, err := p.leader.Narrow(p.t.Context(), t, after, nil)
		if err == nil {
			err = p.leader.Repair(p.t.Context(), part, reported)
		}
		if err != nil {
			p.t.Fatal(err)
		}
		if after = part.Through; after == nil {
			return repaired
		}
	}
}

func (p *two) table(name string) Table {
	p.t.Helper()
	tables, err := p.leader.Tables(context.Background(), "")
	if err != nil {
		p.t.Fatal(err)
	}
	i := slices.IndexFunc(tables, func(t Table) bool { return t.Name == name })
	if i < 0 {
		p.t.Fatalf("table %s is not listed in %v", name, tables)
	}
	return tables[i]
}

// walk sends the digests of a whole table and returns how many parts that took.
func (p *two) walk(t Table) (parts int) {
	p.t.Helper()
	for after := []string(nil); ; parts++ {
		part, err := p.leader.Rows(context.Background(), t, after)
		if err != nil {
			p.t.Fatal(err)
		}
		if after = part.Through; after == nil {
			return parts + 1
		}
	}
}

func equals(outcomes []Outcome) (equal []bool) {
	for _, o := range outcomes {
		equal = append(equal, o.Equal)
	}
	return equal
}

func TestRowsOfATableWithAKey(t *testing.T) {
	p := newTwo(t, `CREATE TABLE item (shop int, name text, price numeric, at timestamptz, twice numeric GENERATED ALWAYS AS (price * 2) STORED, PRIMARY KEY (shop, name))`,
		`INSERT INTO item SELECT g % 7, 'n' || g, g / 3.0, '2025-01-01'::timestamptz + g * interval '1 s' FROM generate_series(1, 25000) g`)
	postgrestest.Exec(t, p.here, "SET TimeZone = 'Asia/Tokyo'")
	item := p.table("item")
	if parts := p.walk(item); parts != 3 {
		t.Fatalf("%d parts, want 3 of up to %d rows", parts, RowsMax)
	}
	if got := equals(p.compared()); !slices.Equal(got, []bool{true, true, true}) {
		t.Fatalf("equal tables compare as %v", got)
	}

	postgrestest.Exec(t, p.there, "UPDATE item SET price = price + 1 WHERE name = 'n700'", "DELETE FROM item WHERE name = 'n701'",
		"INSERT INTO item VALUES (0, 'only here', 1)")
	p.walk(item)
	different := p.compared()
	if !slices.Contains(equals(different), false) {
		t.Fatal("three differing rows were not noticed")
	}
	for after := []string(nil); ; {
		part, err := p.leader.Narrow(context.Background(), item, after, nil)
		if err != nil {
			t.Fatal(err)
		}
		if after = part.Through; after == nil {
			break
		}
	}
	var found []Difference
	for _, o := range p.compared() {
		found = append(found, o.Differences...)
	}
	want := []string{"public.item 0,n700 different", "public.item 1,n701 missing", "public.item 0,only here extra"}
	for _, d := range found {
		got := fmt.Sprintf("%s %s %s", d.Table, strings.Join(d.Key, ","), d.What)
		if !slices.Contains(want, got) {
			t.Errorf("told %q, want one of %q", got, want)
		}
	}
	if len(found) != len(want) {
		t.Errorf("%d differences, want %d: %v", len(found), len(want), found)
	}
	if repaired := p.repair(item, nil); repaired != 3 {
		t.Errorf("%d rows repaired, want 3", repaired)
	}
	p.walk(item)
	if got := equals(p.compared()); slices.Contains(got, false) {
		t.Errorf("after the repair: %v", got)
	}
}

func TestRepairOfAWideTable(t *testing.T) {
	p := newTwo(t, "CREATE TABLE wide (id int PRIMARY KEY, nothing text)",
		`DO $$ BEGIN FOR i IN 1..120 LOOP EXECUTE format('ALTER TABLE wide ADD c%s text DEFAULT %L', i, '"' || i); END LOOP; END $$`, "INSERT INTO wide VALUES (1)")
	postgrestest.Exec(t, p.there, "UPDATE wide SET c120 = NULL, nothing = ''")
	repaired := p.repair(p.table("wide"), nil)
	p.walk(p.table("wide"))
	if got := p.compared(); repaired != 1 || len(got) != 1 || !got[0].Equal {
		t.Errorf("%d rows were repaired, and the next comparison gives %+v; want one, and equal tables", repaired, got)
	}
}

func TestRepairOfAGeneratedColumn(t *testing.T) {
	p := newTwo(t,
		"CREATE FUNCTION lie(int) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN current_database(); END'",
		"CREATE TABLE t (id int PRIMARY KEY, g text GENERATED ALWAYS AS (lie(id)) STORED)", "INSERT INTO t VALUES (1), (2)")
	repaired := p.repair(p.table("t"), nil)
	p.walk(p.table("t"))
	if got := p.compared(); repaired != 2 || len(got) != 1 || !got[0].Equal {
		t.Errorf("%d rows were repaired, and the next comparison gives %+v; want two, and equal tables", repaired, got)
	}
	postgrestest.Exec(t, p.there, "INSERT INTO t VALUES (3)", "DO $$ BEGIN ASSERT (SELECT g FROM t WHERE id = 3) = current_database(); END $$")
}

// The leader may have rows that are older than a constraint which is not valid.
func TestRepairBesideConstraintsThatAreNotValid(t *testing.T) {
	p := newTwo(t, "CREATE DOMAIN amount AS int", "CREATE TABLE t (id int PRIMARY KEY, author int, n amount, v text)", "INSERT INTO t VALUES (1, NULL, -1, 'old')",
		"ALTER TABLE t ADD CHECK (v <> 'old') NOT VALID", "ALTER DOMAIN amount ADD CHECK (VALUE > 0) NOT VALID",
		"DO $$ BEGIN IF current_setting('server_version_num')::int >= 180000 THEN EXECUTE 'ALTER TABLE t ADD NOT NULL author NOT VALID'; END IF; END $$")
	postgrestest.Exec(t, p.there, "DELETE FROM t")
	repaired := p.repair(p.table("t"), nil)
	p.walk(p.table("t"))
	if got := p.compared(); repaired != 1 || len(got) != 1 || !got[0].Equal {
		t.Errorf("%d rows were repaired, and the next comparison gives %+v; want one, and equal tables", repaired, got)
	}
	for _, values := range []string{"(2, 1, -1, 'new')", "(2, 1, 1, 'old')"} {
		if _, err := p.there.Exec(t.Context(), "INSERT INTO t VALUES "+values); err == nil {
			t.Errorf("after the repair, no constraint refuses %s", values)
		}
	}
}

func TestRowsOfOtherRelations(t *testing.T) {
	p := newTwo(t, "CREATE TABLE keyless (a int, b json)", `INSERT INTO keyless VALUES (1, '{"x": 1}'), (1, '{"x": 1}'), (NULL, NULL)`,
		"CREATE TABLE reading (at date, v int, PRIMARY KEY (at, v)) PARTITION BY RANGE (at)", "CREATE TABLE reading_1 PARTITION OF reading DEFAULT",
		"INSERT INTO reading VALUES ('2025-01-01', 1)", "CREATE MATERIALIZED VIEW sums AS SELECT sum(v) FROM reading", "CREATE TABLE empty ()")
	for _, name := range []string{"keyless", "reading_1", "sums", "empty"} {
		p.walk(p.table(name))
	}
	if got := equals(p.compared()); len(got) != 4 || slices.Contains(got, false) {
		t.Fatalf("equal relations compare as %v", got)
	}
	postgrestest.Exec(t, p.there, "DELETE FROM keyless WHERE ctid = (SELECT min(ctid) FROM keyless)", "INSERT INTO reading VALUES ('2025-01-01', 2)", "REFRESH MATERIALIZED VIEW sums")
	for _, name := range []string{"keyless", "reading_1", "sums", "empty"} {
		p.walk(p.table(name))
	}
	if got := equals(p.compared()); !slices.Equal(got, []bool{false, false, false, true}) {
		t.Fatalf("one row fewer, one row more, another sum and nothing compare as %v", got)
	}
}

func TestSchema(t *testing.T) {
	p := newTwo(t, "CREATE TYPE level AS ENUM ('a', 'b')", "CREATE TABLE t (id int PRIMARY KEY, l level DEFAULT 'a', CHECK (id > 0))", "CREATE VIEW v AS SELECT id FROM t",
		"CREATE FUNCTION f(i int) RETURNS int LANGUAGE sql AS 'SELECT i'", "CREATE INDEX t_l ON t (l)", "CREATE EXTENSION hstore",
		"CREATE TABLE parted (id int PRIMARY KEY) PARTITION BY LIST (id)", "CREATE TABLE refers (id int REFERENCES parted)")
	compare := func() []Difference {
		t.Helper()
		if _, err := p.leader.Schema(context.Background()); err != nil {
			t.Fatal(err)
		}
		return p.compared()[0].Differences
	}
	// A grant that was taken back, and one of what everybody has, leave a record here alone.
	postgrestest.Exec(t, p.here, "GRANT SELECT ON t TO PUBLIC", "REVOKE SELECT ON t FROM PUBLIC", "GRANT EXECUTE ON FUNCTION f TO PUBLIC", "GRANT USAGE ON TYPE level TO PUBLIC")
	postgrestest.Exec(t, p.here, "CREATE ROLE verify_other", "CREATE ROLE verify_third")
	grants := func(to *pgx.Conn, roles ...string) {
		for _, role := range roles {
			postgrestest.Exec(t, to, "GRANT USAGE ON SCHEMA public TO "+role, "GRANT USAGE ON TYPE level TO "+role, "GRANT SELECT (id) ON t TO "+role)
		}
	}
	grants(p.here, "verify_other", "verify_third")
	grants(p.there, "verify_third", "verify_other")
	// The keys that refer to single partitions are numbered in the order of their creation.
	partitions := []string{"CREATE TABLE second PARTITION OF parted FOR VALUES IN (2)", "CREATE TABLE first PARTITION OF parted FOR VALUES IN (1)"}
	postgrestest.Exec(t, p.here, partitions...)
	slices.Reverse(partitions)
	postgrestest.Exec(t, p.there, partitions...)
	// A dump has the check as the server writes it, and the server then writes it in another way.
	postgrestest.Exec(t, p.here, "ALTER TABLE t ADD name varchar CHECK (name IN ('a', 'it''s'))")
	postgrestest.Exec(t, p.there, "ALTER TABLE t ADD name varchar CHECK (((name)::text = ANY ((ARRAY['a'::character varying, 'it''s'::character varying])::text[])))")
	// A dump has a value for each attribute, also for those that were added after the default
	// was set, and names with their schemas.
	postgrestest.Exec(t, p.here, "CREATE TYPE pair AS (a int, b text)", "CREATE TABLE paired (p pair DEFAULT ROW(1, 'a')::pair)",
		"CREATE DOMAIN single AS pair DEFAULT ROW(1, 'a')::pair", "ALTER TYPE pair ADD ATTRIBUTE c numeric(5,2), ADD ATTRIBUTE d varchar")
	postgrestest.Exec(t, p.there, "CREATE TYPE pair AS (a int, b text, c numeric(5,2), d varchar)", "CREATE TABLE paired (p pair DEFAULT ROW(1, 'a', NULL, NULL)::pair)",
		"SET search_path = pg_catalog", "CREATE DOMAIN public.single AS public.pair DEFAULT ROW(1, 'a', NULL, NULL)::public.pair", "RESET search_path")
	if found := compare(); len(found) != 0 {
		t.Fatalf("equal schemas differ: %v", found)
	}
	postgrestest.Exec(t, p.there, "ALTER FUNCTION f(int) OWNER TO verify_other", "ALTER TABLE t ALTER l SET DEFAULT 'b'", "DROP INDEX t_l", "CREATE TABLE more ()",
		"ALTER TABLE t DROP CONSTRAINT t_name_check, ADD CONSTRAINT t_name_check CHECK (name IN ('a', 'its'))",
		"ALTER TABLE paired ALTER p SET DEFAULT ROW(1, NULL, NULL, NULL)::pair", "ALTER DOMAIN single SET DEFAULT ROW(2, 'a', NULL, NULL)::pair")
	var got []string
	for _, d := range compare() {
		got = append(got, strings.Join(d.Key, " ")+" "+d.What)
	}
	want := []string{"column public.t.l different", "function public.f(integer) different", "index public.t_l missing", "relation public.more extra", "constraint public.t.t_name_check different",
		"column public.paired.p different", "type public.single different"}
	for _, g := range got {
		if !slices.Contains(want, g) {
			t.Errorf("told %q", g)
		}
	}
	if len(got) != len(want) {
		t.Errorf("told %q, want %q", got, want)
	}
}

// Other major versions write some definitions in another way. Of those only what all agree on
// is compared.
func TestSchemaOfAnotherMajorVersion(t *testing.T) {
	p := newTwo(t, "CREATE TABLE t (id int PRIMARY KEY, name text DEFAULT 'a')", "CREATE VIEW v AS SELECT t.id FROM t")
	part := Part{Version: 1, Kind: Objects, Server: 99}
	for object, definition := range map[string]string{
		"column public.t.id":      "(integer,t,\"\",\"\",,-,p,\"\",,,)",
		"column public.t.name":    "(text,f,\"\",\"\",'b'::text,\"\"\"default\"\"\",x,\"\",,,)", // another default
		"column public.v.id":      "(integer,f,\"\",\"\",,-,p,\"\",,,)",
		"relation public.v":       "(v,p,postgres,n,f,f,t,,,,\" SELECT id\n   FROM t;\",,,)",
		"constraint public.t.new": "",
	} {
		kind, name, _ := strings.Cut(object, " ")
		row := Row{Key: []string{kind, name}, Digest: "only in that version"}
		if definition != "" {
			if err := p.here.QueryRow(t.Context(), `SELECT hashtextextended($1 COLLATE "C", 0)::text`, definition).Scan(&row.Portable); err != nil {
				t.Fatal(err)
			}
		}
		part.Each = append(part.Each, row)
	}
	content, err := json.Marshal(part)
	if err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, p.there, "BEGIN")
	out, err := Compare(t.Context(), p.there, content)
	if err != nil || out.Problem != "" {
		t.Fatal(err, out.Problem)
	}
	var told []string
	for _, d := range out.Differences {
		if d.What != Extra { // of what this test does not list
			told = append(told, strings.Join(d.Key, " ")+" "+d.What)
		}
	}
	if want := []string{"column public.t.name different"}; !slices.Equal(told, want) {
		t.Errorf("told %q, want %q", told, want)
	}
}

// Somebody has renamed a schema that a function names, which an index uses.
func TestTableThatCannotBeRead(t *testing.T) {
	p := newTwo(t, "CREATE SCHEMA a", "CREATE FUNCTION a.one() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 1'",
		"CREATE FUNCTION two(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT a.one() + $1'",
		"CREATE TABLE broken (id int PRIMARY KEY)", "CREATE INDEX ON broken ((id + two(0)))", "CREATE TABLE sound (id int PRIMARY KEY)", "ALTER SCHEMA a RENAME TO b")
	tables, err := p.leader.Tables(t.Context(), "main")
	if err != nil {
		t.Fatal(err)
	}
	for _, table := range tables {
		_, err := p.leader.Rows(t.Context(), table, nil)
		_, skipped := errors.AsType[*SkippedError](err)
		if skipped != (table.Name == "broken") || err != nil && !strings.Contains(err.Error(), table.String()) {
			t.Errorf("%s: %v", &table, err)
		}
	}
}

// A part that commits after the fence has closed is in no term, and costs its region a repair.
func TestClosedFenceRefusesParts(t *testing.T) {
	p := newTwo(t, "CREATE TABLE t (id int PRIMARY KEY)")
	postgrestest.Exec(t, p.here, "SELECT quorate.close_fence('main', 1, 1)")
	_, rows := p.leader.Rows(t.Context(), p.table("t"), nil)
	_, schema := p.leader.Schema(t.Context())
	for _, err := range []error{rows, schema} {
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != "25006" {
			t.Errorf("got %v, want 25006", err)
		}
	}
	if sent := p.compared(); len(sent) != 0 {
		t.Errorf("%d parts were sent", len(sent))
	}
}

// unprinted creates an object of each kind that is compared from log level 10 on.
var unprinted = []string{
	"CREATE TABLE item (id serial PRIMARY KEY, n int)", "CREATE FOREIGN DATA WRAPPER w", "CREATE SERVER s FOREIGN DATA WRAPPER w", "CREATE SERVER owned FOREIGN DATA WRAPPER w",
	"CREATE USER MAPPING FOR PUBLIC SERVER s OPTIONS (user 'a b')", "CREATE FOREIGN TABLE far (a int) SERVER s", "CREATE PUBLICATION pub FOR TABLE item WHERE (id > 1)",
	`CREATE COLLATION sorted FROM "C"`, "CREATE CONVERSION latin FOR 'LATIN1' TO 'UTF8' FROM iso8859_1_to_utf8", "CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = int4eq)",
	"CREATE OPERATOR CLASS equal FOR TYPE int USING hash AS OPERATOR 1 =", "CREATE TYPE pair AS (a int)", "CREATE CAST (pair AS int) WITH INOUT",
	"CREATE AGGREGATE total(int) (SFUNC = int4pl, STYPE = int)", "CREATE TEXT SEARCH DICTIONARY words (TEMPLATE = simple)", "CREATE TEXT SEARCH CONFIGURATION search (COPY = english)",
	"CREATE FUNCTION twice(a int) RETURNS int LANGUAGE sql AS 'SELECT (a+1)*2'", "CREATE FUNCTION pick(numeric) RETURNS int LANGUAGE sql AS 'SELECT 1'",
	"CREATE VIEW v AS SELECT pick(1)", "CREATE FUNCTION pick(int) RETURNS int LANGUAGE sql AS 'SELECT 2'",
}

// Each change makes one object differ. Versions below log level 10 do not compare what these changes concern.
func TestSchemaFromLevel10(t *testing.T) {
	p := newTwo(t, unprinted...)
	told := func() (all []string) {
		t.Helper()
		if _, err := p.leader.Schema(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, d := range p.compared()[0].Differences {
			if d.What != Respelled {
				all = append(all, strings.Join(d.Key, " "))
			}
		}
		slices.Sort(all)
		return all
	}
	changes := map[string]string{
		"foreign-data wrapper w":                  "GRANT USAGE ON FOREIGN DATA WRAPPER w TO PUBLIC",
		"server s":                                "ALTER SERVER s OPTIONS (ADD region 'eu')",
		"server owned":                            "ALTER SERVER owned OWNER TO pg_monitor",
		"user mapping public s":                   "ALTER USER MAPPING FOR PUBLIC SERVER s OPTIONS (SET user 'ab')",
		"foreign table public.far":                "ALTER FOREIGN TABLE far ALTER a OPTIONS (ADD column_name 'b')",
		"publication pub":                         "ALTER PUBLICATION pub SET (publish = 'insert')",
		"published table public.item pub":         "ALTER PUBLICATION pub SET TABLE item WHERE (id > 2)",
		"collation public.sorted":                 "DROP COLLATION sorted",
		"conversion public.latin":                 "DROP CONVERSION latin",
		"operator public.===(integer,integer)":    "ALTER OPERATOR === (int, int) SET (RESTRICT = eqsel)",
		"operator class public.equal hash":        "ALTER OPERATOR CLASS equal USING hash OWNER TO pg_monitor",
		"operator family public.equal hash":       "ALTER OPERATOR FAMILY equal USING hash ADD FUNCTION 1 hashint4(int)",
		"cast public.pair to integer":             "DROP CAST (pair AS int)",
		"composite type public.pair":              "REVOKE USAGE ON TYPE pair FROM PUBLIC",
		"aggregate public.total(integer)":         "CREATE OR REPLACE AGGREGATE total(int) (SFUNC = int4mi, STYPE = int)",
		"text search dictionary public.words":     "ALTER TEXT SEARCH DICTIONARY words (accept = false)",
		"text search configuration public.search": "ALTER TEXT SEARCH CONFIGURATION search DROP MAPPING FOR word",
		"column of sequence public.item_id_seq":   "ALTER SEQUENCE item_id_seq OWNED BY item.n",
		"function public.twice(integer)":          "CREATE OR REPLACE FUNCTION twice(a int) RETURNS int LANGUAGE sql AS 'SELECT a+1*2'",
		"functions of view public.v":              "CREATE OR REPLACE VIEW v AS SELECT pick(1)",
	}
	postgrestest.Exec(t, p.here, "CREATE TYPE pg_temp.own AS (a int)", "CREATE CAST (pg_temp.own AS int) WITH INOUT", "GRANT USAGE ON TYPE pair TO PUBLIC",
		"GRANT USAGE ON FOREIGN SERVER s TO PUBLIC", "REVOKE USAGE ON FOREIGN SERVER s FROM PUBLIC")
	if got := told(); got != nil {
		t.Fatalf("equal schemas differ in %q", got)
	}
	postgrestest.Exec(t, p.there, slices.Collect(maps.Values(changes))...)
	if got, want := told(), slices.Sorted(maps.Keys(changes)); !slices.Equal(got, want) {
		t.Errorf("told %q, want %q", got, want)
	}
}
