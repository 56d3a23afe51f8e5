package snapshot

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/replay"
	"quorate/snapshot/snapshotpb"
)

// TestIndexesChangedMeanwhile changes indexes after the snapshot was taken, and before pg_dump
// reads their definitions, which are not those of the snapshot. Such an image must not be
// loaded: the log that follows it names the indexes that the snapshot has.
func TestIndexesChangedMeanwhile(t *testing.T) {
	src, dst := servers(t)
	for name, tc := range map[string]struct {
		sql  string
		void bool
	}{
		"dropped":                      {"DROP INDEX t_n", true},
		"dropped and made again":       {"DROP INDEX t_n; CREATE INDEX t_n ON t (id, n)", true},
		"renamed":                      {"ALTER INDEX t_n RENAME TO other", true},
		"another one made":             {"CREATE INDEX other ON t (n)", false},
		"of a temporary table dropped": {"DROP INDEX pg_temp.passing_n", false},
	} {
		t.Run(name, func(t *testing.T) {
			db := newDatabase(t, src, "s")
			client := postgrestest.Connect(t, src, db)
			postgrestest.Exec(t, client, "CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t SELECT g, g FROM generate_series(1, 100) g", "CREATE INDEX t_n ON t (n)",
				"CREATE TEMP TABLE passing (n int)", "CREATE INDEX passing_n ON passing (n)")
			e := &exporter{connString: src.DSN(db), opened: func(*pgx.Conn) { postgrestest.Exec(t, client, tc.sql) }}
			dest := newWritable(t, dst, "d")
			_, err := Load(t.Context(), loadConfig(t, serve(t, e, 0), dst.DSN(dest)))
			if (err != nil) != tc.void {
				t.Fatalf("loaded with error %v", err)
			}
			if tc.void {
				return
			}
			if indexes := one[string](t, postgrestest.Connect(t, dst, dest), "SELECT string_agg(indexrelid::regclass::text, ' ' ORDER BY indexrelid) FROM pg_index WHERE indrelid = to_regclass('t')"); indexes != "t_pkey t_n" {
				t.Errorf("the image has indexes %s", indexes)
			}
		})
	}
}

func TestTableDroppedMeanwhile(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	client := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, client, "CREATE TABLE t (id int PRIMARY KEY)")
	e := &exporter{connString: src.DSN(db), opened: func(*pgx.Conn) { postgrestest.Exec(t, client, "DROP TABLE t") }}
	_, err := Load(t.Context(), loadConfig(t, serve(t, e, 0), dst.DSN(newWritable(t, dst, "d"))))
	if err == nil || !strings.Contains(err.Error(), `table "public"."t" was dropped`) {
		t.Errorf("loaded with error %v", err)
	}
}

// TestTablesChangedMeanwhile runs commands whose effect an older snapshot sees too: before the image
// is surveyed, or after its schema was sent. The image must fail, or have the rows of the snapshot.
func TestTablesChangedMeanwhile(t *testing.T) {
	src, dst := servers(t)
	for name, tc := range map[string]struct {
		sql, void string
		early     bool
	}{
		"rewritten":           {sql: "ALTER TABLE t ALTER a TYPE int USING a + 1", void: "table public.t"},
		"emptied":             {sql: "TRUNCATE t", void: "table public.t"},
		"emptied at once":     {sql: "TRUNCATE t", void: "table public.t", early: true},
		"refreshed":           {sql: "REFRESH MATERIALIZED VIEW v", void: "table public.v"},
		"exchanged":           {sql: "ALTER TABLE t RENAME TO old; CREATE TABLE t (LIKE old)", void: "table public.t"},
		"a column made again": {sql: "ALTER TABLE t DROP a, ADD a int", void: "table public.t"},
		"labels exchanged":    {sql: "ALTER TYPE e RENAME VALUE 'x' TO 'z'; ALTER TYPE e RENAME VALUE 'y' TO 'x'; ALTER TYPE e RENAME VALUE 'z' TO 'y'", void: "type public.e"},
		"another attribute":   {sql: "ALTER TYPE pair DROP ATTRIBUTE l, ADD ATTRIBUTE more int", void: "type public.pair"},
		"harmless":            {sql: "ALTER TABLE t ADD more int DEFAULT 1; CREATE INDEX ON t (a); ALTER TYPE e ADD VALUE 'z'; DELETE FROM t"},
	} {
		t.Run(name, func(t *testing.T) {
			db := newDatabase(t, src, "s")
			client := postgrestest.Connect(t, src, db)
			postgrestest.Exec(t, client, "CREATE TYPE e AS ENUM ('x', 'y')", "CREATE TYPE pair AS (l int, r int)", "CREATE MATERIALIZED VIEW v AS SELECT random() AS n",
				"CREATE TABLE t AS SELECT g AS a, 'x'::e AS label, (g, g)::pair AS pair FROM generate_series(1, 100) g")
			want := hashes(t, postgrestest.Connect(t, src, db))
			e, dest := &exporter{connString: src.DSN(db)}, newWritable(t, dst, "d")
			cfg := loadConfig(t, serve(t, e, 0), dst.DSN(dest))
			if tc.early {
				e.opened = func(*pgx.Conn) { postgrestest.Exec(t, client, tc.sql) }
			} else {
				cfg.Omit = func(ctx context.Context, _ *pgx.Conn) (map[string]bool, error) {
					_, err := client.Exec(ctx, tc.sql)
					return nil, err
				}
			}
			if _, err := Load(t.Context(), cfg); err == nil {
				compare(t, want, hashes(t, postgrestest.Connect(t, dst, dest)))
			} else if tc.void == "" || !strings.Contains(err.Error(), tc.void) {
				t.Error(err)
			}
		})
	}
}

// A repair would delete the rows that it does not get.
func TestRowsOfATableRewrittenMeanwhile(t *testing.T) {
	src, _ := servers(t)
	db := newDatabase(t, src, "s")
	client := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, client, "CREATE TABLE kept (id int PRIMARY KEY)", "CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t VALUES (1, 1)")
	cfg := loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), "")
	rows, err := OpenRows(t.Context(), cfg.Client, cfg.ClusterID)
	if err != nil {
		t.Fatal(err)
	}
	defer rows.Close()
	q := replay.RowsQuery{Schema: "public", Table: "kept", Columns: []string{"id"}, Key: []string{"id"}, Values: [][]byte{[]byte("1")}}
	if _, err := rows.Copy(t.Context(), q, io.Discard); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, client, "ALTER TABLE t ALTER n TYPE bigint")
	q.Table, q.Columns = "t", []string{"id", "n"}
	if n, err := rows.Copy(t.Context(), q, io.Discard); err == nil || !strings.Contains(err.Error(), "rewritten") {
		t.Errorf("%d rows, %v", n, err)
	}
}

// TestTableThatIsEmptiedOften must not keep every image from being taken.
func TestTableThatIsEmptiedOften(t *testing.T) {
	src, _ := servers(t)
	db := newDatabase(t, src, "s")
	client := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, client, "CREATE TABLE a AS SELECT 1 AS n", "CREATE TABLE queue (n int)", "CREATE TABLE z AS SELECT 1 AS n", "TRUNCATE queue", "INSERT INTO queue VALUES (1)")
	cfg := loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), "")
	source := snapshotpb.NewSnapshotClient(cfg.Client)
	image, err := source.Open(t.Context(), &snapshotpb.OpenRequest{ClusterId: cfg.ClusterID, Protocol: protocol, Level: level})
	if err != nil {
		t.Fatal(err)
	}
	m, err := image.Recv()
	if err != nil {
		t.Fatal(err)
	}
	for part := range m.Parts {
		r, err := (&loader{client: source, m: m}).fetch(t.Context(), uint32(part+1))
		if err == nil {
			_, err = io.Copy(io.Discard, r)
		}
		if err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, client, "SET lock_timeout = '30s'", "TRUNCATE queue")
	}
}

// TestOpenImageLocksNothing: a client that drops a schema could otherwise wait for a
// sequence, and hold a table for which pg_dump waits.
func TestOpenImageLocksNothing(t *testing.T) {
	src, _ := servers(t)
	db := newDatabase(t, src, "s")
	client := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, client, "CREATE TABLE t (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY)", "INSERT INTO t DEFAULT VALUES")
	cfg := loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), "")
	image, err := snapshotpb.NewSnapshotClient(cfg.Client).Open(t.Context(), &snapshotpb.OpenRequest{ClusterId: cfg.ClusterID, Protocol: protocol, Level: level})
	if err != nil {
		t.Fatal(err)
	}
	if m, err := image.Recv(); err != nil || len(m.Sequences) != 2 {
		t.Fatalf("manifest %v, %v", m, err)
	}
	const locked = `SELECT coalesce(string_agg(l.relation::regclass::text, ' '), '') FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid
		WHERE a.application_name = 'quorate snapshot' AND a.datname = current_database() AND l.relation >= 16384`
	if relations := one[string](t, client, locked); relations != "" {
		t.Errorf("the open image has locked %s", relations)
	}
}
