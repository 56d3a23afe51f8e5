package undo

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/sqltext"
)

// database stands for both the restored database and the cluster.
type database struct {
	*testing.T
	server *postgres.Server
	conn   *pgx.Conn // an application's
	own    *pgx.Conn // as a restore has it
}

var schema = []string{
	"CREATE EXTENSION ltree", "CREATE ROLE tenant", "GRANT CREATE ON SCHEMA public TO tenant", "SET ROLE tenant",
	"CREATE TABLE parent (id int PRIMARY KEY, place int UNIQUE, r text, twice int GENERATED ALWAYS AS (id * 2) STORED, serial int GENERATED ALWAYS AS IDENTITY)",
	"CREATE TABLE child (id int, parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE, t float8, x json, PRIMARY KEY (id)) PARTITION BY RANGE (id)",
	"CREATE TABLE low PARTITION OF child FOR VALUES FROM (MINVALUE) TO (5)", "CREATE TABLE high PARTITION OF child DEFAULT",
	`CREATE TABLE "it's;
\odd" (path ltree PRIMARY KEY, child int REFERENCES child ON DELETE SET NULL ON UPDATE CASCADE, turn int UNIQUE DEFERRABLE, at timestamptz, b bytea)`,
	"CREATE TABLE audit (what text)", "CREATE TABLE numbered (id serial PRIMARY KEY)", "CREATE TABLE bare ()",
	"CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.audit VALUES (TG_OP); RETURN NULL; END $$",
	"CREATE TRIGGER noted AFTER INSERT OR DELETE ON parent FOR EACH ROW EXECUTE FUNCTION noted()",
	// Each of these fails a superuser.
	`CREATE FUNCTION modest(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN ASSERT current_user = 'tenant', current_query(); RETURN 0; END $$`,
	"CREATE INDEX ON child ((id + modest(0)))", "CREATE STATISTICS uneven ON (id + modest(0)), r FROM parent", "ALTER TABLE audit ADD CHECK (modest(length(what)) = 0)",
	"CREATE FUNCTION shown(audit) RETURNS text LANGUAGE sql RETURN 'a row'", "CREATE CAST (audit AS text) WITH FUNCTION shown(audit)",
	"SET timezone = 'Asia/Kolkata'", "SET extra_float_digits = -3",
}

const odd = "\"it's;\n\\odd\""

var leaves = []string{"parent", "low", "high", odd, "audit", "numbered", "bare"}

func newDatabase(t *testing.T) *database {
	d := &database{T: t, server: postgrestest.Start(t, map[string]string{"fsync": "off"})}
	d.conn, d.own = postgrestest.Connect(t, d.server, "postgres"), postgrestest.Connect(t, d.server, "postgres")
	if err := catalog.Prepare(t.Context(), d.own); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, d.conn, schema...)
	for name, value := range sqltext.TextFormSettings() {
		postgrestest.Exec(t, d.own, fmt.Sprintf("SET %s = '%s'", name, value))
	}
	return d
}

// script returns what undoes the changes of f.
func (d *database) script(f func()) []byte {
	tx := &transaction{shard: "main", slot: 1}
	for i, name := range leaves {
		tx.tables = append(tx.tables, &table{number: i + 1, name: "public." + name, restarted: true})
	}
	if err := copyTables(d.Context(), d.own, tx.tables); err != nil {
		d.Fatal(err)
	}
	f()
	var script bytes.Buffer
	if _, err := writeScript(d.Context(), d.own, tx, &script); err != nil {
		d.Fatal(err)
	}
	return script.Bytes()
}

func (d *database) run(script []byte) (string, error) {
	psql := exec.CommandContext(d.Context(), filepath.Join(d.server.BinDir, "psql"), "-X", "-d", d.server.DSN("postgres"), "-f", "-")
	psql.Stdin = bytes.NewReader(script)
	out, err := psql.CombinedOutput()
	return string(out), err
}

// rows counts the equal rows of all tables.
type rows map[string]int

func (d *database) rows() rows {
	all := rows{}
	postgrestest.Exec(d, d.conn, "BEGIN", "SET LOCAL extra_float_digits = 3")
	defer postgrestest.Exec(d, d.conn, "COMMIT")
	for _, name := range leaves {
		found, _ := d.conn.Query(d.Context(), "SELECT concat(t.*) FROM public."+name+" t")
		var text string
		if _, err := pgx.ForEachRow(found, []any{&text}, func() error { all[name+text]++; return nil }); err != nil {
			d.Fatal(err)
		}
	}
	return all
}

func (d *database) wantRows(what string, want rows) {
	d.Helper()
	got := d.rows()
	for _, some := range []rows{want, got} {
		for row := range some {
			if got[row] != want[row] {
				d.Fatalf("%s: %d times %q, want %d", what, got[row], row, want[row])
			}
		}
	}
}

var statements = []string{
	`INSERT INTO parent (id, place, r) VALUES (#, #, E'it''s "#" \\. $undo$ \n\\q \r ü :x')`, "INSERT INTO parent (id, r) VALUES (#, '')",
	"INSERT INTO parent (id, place) SELECT n, n FROM generate_series(0, #) n ON CONFLICT DO NOTHING",
	"INSERT INTO child SELECT id + #, id, 1 / 3.0 * #, '{ \"a\":#}' FROM parent ON CONFLICT DO NOTHING", "INSERT INTO child VALUES (#, NULL, 'NaN')",
	"INSERT INTO " + odd + " SELECT ('a.' || id)::ltree, id, id, now(), '\\x005c' FROM child WHERE id <= #", "INSERT INTO " + odd + " VALUES ('b.#', NULL, #)",
	"UPDATE parent SET id = # WHERE id = #", "UPDATE parent SET r = repeat(md5('#'), 300) WHERE id < #", "UPDATE parent SET serial = DEFAULT WHERE id = #",
	"UPDATE parent SET place = -1 - place; UPDATE parent SET place = (# - place) % 10", "UPDATE child SET id = # WHERE id = #", "UPDATE child SET parent = # WHERE id = #",
	"UPDATE " + odd + " SET turn = turn + 1", "DELETE FROM parent WHERE id = #", "DELETE FROM child WHERE id > #", "DELETE FROM " + odd + " WHERE turn < #",
	"DELETE FROM audit WHERE ctid IN (SELECT ctid FROM audit LIMIT #)", "TRUNCATE child CASCADE", "INSERT INTO bare DEFAULT VALUES", "DELETE FROM bare",
}

// change runs random statements, of which PostgreSQL may refuse some.
func (d *database) change(rng *rand.Rand, n int) {
	for range n {
		sql := statements[rng.IntN(len(statements))]
		for strings.Contains(sql, "#") {
			sql = strings.Replace(sql, "#", fmt.Sprint(rng.IntN(10)), 1)
		}
		d.conn.PgConn().Exec(d.Context(), sql).Close()
	}
}

// TestScriptIsTheInverse changes rows at random. Without later changes the script must bring back the
// old rows. With some it must change nothing, or keep all of them and every constraint.
func TestScriptIsTheInverse(t *testing.T) {
	d := newDatabase(t)
	refused, kept := 0, 0
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 0))
		d.change(rng, 8)
		before := d.rows()
		script := d.script(func() { d.change(rng, 4) })
		after := d.rows()
		d.change(rng, int(seed%2)*2)
		later := d.rows()
		out, err := d.run(script)
		what := fmt.Sprintf("seed %d: %v: %s", seed, err, out)
		if err != nil {
			if seed%2 == 0 || !strings.Contains(out, "Nothing was changed") && !strings.Contains(out, "duplicate key") {
				t.Fatal(what)
			}
			refused++
			d.wantRows(what, later)
			continue
		}
		kept += int(seed % 2)
		for row, n := range before {
			later[row] += n
		}
		for row, n := range after {
			later[row] -= n
		}
		d.wantRows(what, later)
		if _, err := d.conn.Exec(t.Context(), "BEGIN; ALTER TABLE child ADD FOREIGN KEY (parent) REFERENCES parent; ALTER TABLE "+odd+" ADD FOREIGN KEY (child) REFERENCES child, ADD UNIQUE (turn); ROLLBACK"); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	if refused == 0 || kept == 0 {
		t.Errorf("after later changes %d scripts have failed, and %d have not", refused, kept)
	}
}

func TestScriptRefuses(t *testing.T) {
	d := newDatabase(t)
	exec := func(sql string) { postgrestest.Exec(d, d.conn, sql) }
	for _, tc := range []struct{ name, mistake, later, want string }{
		{"an updated row", "UPDATE parent SET r = 'wrong'", "UPDATE parent SET place = 7", "1 rows of public.parent have changed since"},
		{"a deleted row", "INSERT INTO child VALUES (2, 1)", "DELETE FROM child", "1 rows of public.low have changed since"},
		{"a key in use", "DELETE FROM child", "INSERT INTO child VALUES (1, NULL)", "keys are in use again"},
		{"an equal row without a key", "DELETE FROM audit", "INSERT INTO audit VALUES ('INSERT')", "1 rows of public.audit have changed since"},
		{"a parent that is gone", "DELETE FROM child", "DELETE FROM parent", "would refer to rows that are gone"},
		{"a child of a partition", "INSERT INTO child VALUES (7, 1)", "INSERT INTO " + odd + " VALUES ('z', 7)", "are referred to since"},
		{"a deferrable constraint", "DELETE FROM " + odd, "INSERT INTO " + odd + " VALUES ('z', NULL, 1)", "are in use again, against constraint"},
		{"a trigger for replicas", "DELETE FROM parent", "ALTER TABLE parent ENABLE ALWAYS TRIGGER noted", "would fire: noted"},
		{"another column", "DELETE FROM audit", "ALTER TABLE parent ADD more int", "the columns of public.parent have changed"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d.T = t
			exec("TRUNCATE parent, audit CASCADE; INSERT INTO parent (id) VALUES (1); INSERT INTO child VALUES (1, 1); INSERT INTO " + odd + " VALUES ('a', NULL, 1)")
			script := d.script(func() { exec(tc.mistake) })
			exec(tc.later)
			want := d.rows()
			if out, err := d.run(script); err == nil || !strings.Contains(out, tc.want) {
				t.Errorf("%v: %s; want %q", err, out, tc.want)
			}
			d.wantRows("after the failure", want)
		})
	}
}

// A row gets back the generated value that it had, although the function has other results by now.
func TestScriptRestoresGeneratedValues(t *testing.T) {
	d := newDatabase(t)
	const tax = "CREATE OR REPLACE FUNCTION tax(int) RETURNS int LANGUAGE sql IMMUTABLE RETURN $1 + "
	postgrestest.Exec(t, d.conn, tax+"16", "ALTER TABLE parent ADD total int GENERATED ALWAYS AS (tax(place)) STORED", "INSERT INTO parent (id, place) VALUES (1, 100), (2, 200)", tax+"19")
	want := d.rows()
	script := d.script(func() {
		postgrestest.Exec(t, d.conn, "UPDATE parent SET place = 7 WHERE id = 1", "DELETE FROM parent WHERE id = 2")
	})
	if out, err := d.run(script); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	d.wantRows("after the script", want)
	postgrestest.Exec(t, d.conn, "INSERT INTO parent (id, place) VALUES (3, 300)", "DO $$ BEGIN ASSERT (SELECT total FROM parent WHERE id = 3) = 319; END $$")
}

// The script would find no difference in such a partition, and report success.
func TestNoScriptForPartitionsByAnEnum(t *testing.T) {
	d := newDatabase(t)
	postgrestest.Exec(t, d.conn, "CREATE TYPE mood AS ENUM ('calm')", "CREATE TABLE moods (m mood) PARTITION BY HASH (m)", "CREATE TABLE moods_0 PARTITION OF moods FOR VALUES WITH (MODULUS 2, REMAINDER 0)")
	if err := copyTables(t.Context(), d.own, []*table{{number: 1, name: "public.moods_0"}}); err == nil || !strings.Contains(err.Error(), "hash of an enum") {
		t.Errorf("got %v", err)
	}
}

func TestScriptAfterRestartIdentity(t *testing.T) {
	d := newDatabase(t)
	postgrestest.Exec(t, d.conn, "INSERT INTO numbered SELECT FROM generate_series(1, 60000)")
	want := d.rows()
	script := d.script(func() { postgrestest.Exec(t, d.conn, "TRUNCATE numbered RESTART IDENTITY") })
	d.run(script[:bytes.LastIndex(script, []byte("COMMIT;"))])
	d.wantRows("after a script that is cut off", rows{})
	if out, err := d.run(script); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	d.wantRows("after the script", want)
	postgrestest.Exec(t, d.conn, "INSERT INTO numbered DEFAULT VALUES")

	// As autovacuum leaves a table that was emptied. A nested loop would take many minutes.
	postgrestest.Exec(t, d.own, "UPDATE pg_class SET reltuples = 1 WHERE relname = 'numbered'", "ALTER DATABASE postgres SET statement_timeout = '2min'")
	if out, _ := d.run(script); !strings.Contains(out, "60000 rows of public.numbered have changed since") {
		t.Errorf("a second run: %s", out)
	}
}

// TestScriptUnderFalseStatistics: the script finds rows by their keys and foreign keys, and reads a table once
// where it has no index, whatever the planner believes.
func TestScriptUnderFalseStatistics(t *testing.T) {
	d := newDatabase(t)
	const size, changed = 4000, 100
	for seed := range uint64(6) {
		rng := rand.New(rand.NewPCG(seed, 0))
		key := []string{"c", "a, c", "a, b, c"}[seed%3]
		indexes := []string{"ALTER TABLE s.parent ADD PRIMARY KEY (" + key + ")", "CREATE INDEX rival_1 ON s.parent (n, c)", "CREATE INDEX rival_2 ON s.parent (a)",
			"CREATE INDEX rival_3 ON s.parent (n) WHERE c IS NOT NULL", "CREATE INDEX ON s.child (" + key + " DESC)", "CREATE INDEX rival_4 ON s.child (n, c)"}
		rng.Shuffle(len(indexes), func(i, j int) { indexes[i], indexes[j] = indexes[j], indexes[i] })
		postgrestest.Exec(t, d.conn, "RESET ROLE", "DROP SCHEMA IF EXISTS s CASCADE", "CREATE SCHEMA s")
		for _, name := range []string{"parent", "child", "unindexed"} {
			postgrestest.Exec(t, d.conn, "CREATE TABLE s."+name+" (a int, b text, c int, n int) WITH (autovacuum_enabled = off)",
				fmt.Sprintf("INSERT INTO s.%s SELECT g %% 2, g %% 3, g, 0 FROM generate_series(1, %d) g", name, size))
		}
		postgrestest.Exec(t, d.conn, indexes...)
		postgrestest.Exec(t, d.conn, "ALTER TABLE s.child ADD FOREIGN KEY ("+key+") REFERENCES s.parent ON DELETE CASCADE")
		if seed >= 3 {
			postgrestest.Exec(t, d.conn, "ALTER TABLE s.unindexed ADD FOREIGN KEY ("+key+") REFERENCES s.parent ON DELETE CASCADE")
		}
		tx := &transaction{shard: "main", slot: 1, tables: []*table{{number: 1, name: "s.parent"}, {number: 2, name: "s.unindexed"}}}
		if err := copyTables(t.Context(), d.own, tx.tables); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, d.conn, fmt.Sprintf(`UPDATE s.parent SET n = 1 WHERE c <= %d; DELETE FROM s.parent WHERE c > %d - %[1]d;
			INSERT INTO s.parent SELECT 0, '0', -g, 0 FROM generate_series(1, %[1]d) g; UPDATE s.unindexed SET n = 1 WHERE c <= %[1]d`, changed, size))
		var script bytes.Buffer
		if _, err := writeScript(t.Context(), d.own, tx, &script); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, d.own, "UPDATE pg_class SET reltuples = 1, relpages = 1000 WHERE relnamespace = 's'::regnamespace")
		const count = `SELECT format('read: %s %s %s', sum(pg_stat_get_xact_numscans(oid)) FILTER (WHERE relname IN ('parent', 'child')),
			sum(pg_stat_get_xact_tuples_returned(oid)), sum(pg_stat_get_xact_numscans(oid)) FILTER (WHERE relname ~ '^rival'))
			FROM pg_class WHERE relnamespace = 's'::regnamespace;`
		out, err := d.run(append(script.Bytes()[:bytes.LastIndex(script.Bytes(), []byte("COMMIT;"))], count...))
		var tableScans, rows, rivalScans int
		if _, unread := fmt.Sscanf(out[max(0, strings.Index(out, "read: ")):], "read: %d %d %d", &tableScans, &rows, &rivalScans); err != nil || unread != nil {
			t.Fatalf("seed %d: %v: %s", seed, err, out)
		}
		// The foreign key without an index is checked by reading both its tables.
		if whole := int(seed / 3); tableScans > whole || rivalScans > whole || rows > (2+2*whole)*size+30*changed {
			t.Errorf("seed %d: %d scans of indexed tables, %d of the wrong indexes, and %d rows", seed, tableScans, rivalScans, rows)
		}
	}
}
