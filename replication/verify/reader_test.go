package verify

import (
	"bytes"
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func readerOf(t *testing.T, conn *pgx.Conn) *Reader {
	r, err := NewReader(t.Context(), func(ctx context.Context) (*pgx.Conn, error) { return pgx.ConnectConfig(ctx, conn.Config()) })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

func TestReader(t *testing.T) {
	p := newTwo(t, "CREATE TABLE item (id int PRIMARY KEY, n int)", "INSERT INTO item SELECT g, g % 2 FROM generate_series(1, 30) g",
		"CREATE TABLE keyless AS SELECT g % 10 AS n FROM generate_series(1, 30) g",
		"CREATE TYPE mood AS ENUM ('a', 'b')", "CREATE TABLE owned (m mood PRIMARY KEY)", "INSERT INTO owned VALUES ('a')", "ALTER TABLE owned OWNER TO pg_monitor",
		"CREATE TABLE parted (m mood) PARTITION BY HASH (m)", "CREATE UNLOGGED TABLE part PARTITION OF parted FOR VALUES WITH (MODULUS 1, REMAINDER 0)")
	here, there := readerOf(t, p.here), readerOf(t, p.there)
	read := func(t *testing.T, r *Reader, part Part) Reading {
		t.Helper()
		seen := r.Read(t.Context(), part)
		if seen.Problem != "" {
			t.Fatal(seen.Problem)
		}
		return seen
	}
	differing := func(t *testing.T, part Part) (keys []string) {
		t.Helper()
		for _, d := range differences("", read(t, here, part).Each, read(t, there, part).Each) {
			keys = append(keys, strings.Join(d.Key, " "))
		}
		return keys
	}

	t.Run("rows are read beside a writer", func(t *testing.T) {
		postgrestest.Exec(t, p.here, "BEGIN", "UPDATE item SET n = 7")
		defer postgrestest.Exec(t, p.here, "ROLLBACK")
		postgrestest.Exec(t, p.there, "UPDATE item SET n = 5 WHERE id = 25", "DELETE FROM keyless WHERE ctid = '(0,1)'")
		first, err := here.Next(t.Context(), p.table("item"), nil, 20)
		if err != nil || first.Count != 20 || read(t, there, first).Digest != first.Digest {
			t.Fatalf("the first range is %+v, %v; want 20 equal rows", first, err)
		}
		last, err := here.Next(t.Context(), p.table("item"), first.Through, 20)
		if err != nil || last.Through != nil || read(t, there, last).Digest == last.Digest {
			t.Fatalf("the last range is %+v, %v; want one that differs", last, err)
		}
		last.Kind = Keys
		if got := differing(t, last); !slices.Equal(got, []string{"25"}) {
			t.Errorf("rows %q differ, want 25", got)
		}
		if got := differing(t, Part{Kind: Keys, Table: new(p.table("keyless"))}); len(got) != 1 {
			t.Errorf("buckets %q differ, want one", got)
		}
	})

	t.Run("confinement commits nothing", func(t *testing.T) {
		if seen := read(t, there, Part{Kind: Keys, Table: new(p.table("owned"))}); len(seen.Each) != 1 {
			t.Errorf("read %+v", seen)
		}
		var status string
		if err := p.there.QueryRow(t.Context(), "SELECT pg_xact_status((pg_snapshot_xmax(pg_current_snapshot())::text::bigint - 1)::text::xid8)").Scan(&status); err != nil || status != "aborted" {
			t.Errorf("the last transaction has %s, %v", status, err)
		}
	})

	t.Run("rows that are not replicated", func(t *testing.T) {
		_, err := here.Next(t.Context(), p.table("parted"), nil, 20)
		if _, skipped := errors.AsType[*SkippedError](err); !skipped {
			t.Errorf("a table by the hash of an enum with an unlogged partition gives %v", err)
		}
	})

	t.Run("a part must describe a replicated table", func(t *testing.T) {
		item, otherType := p.table("item"), p.table("item")
		otherType.Types = []string{"bigint"}
		for _, part := range []Part{
			{Kind: Keys}, {Kind: Keys, Table: &otherType}, {Kind: Keys, Table: &item, After: []string{"1", "2"}}, {Kind: Repair, Table: &item},
			{Kind: Keys, Table: &Table{Schema: "pg_catalog", Name: "pg_class", Only: true, Key: []string{"oid"}, Types: []string{"oid"}}},
		} {
			if seen := there.Read(t.Context(), part); seen.Problem == "" {
				t.Errorf("%+v was read", part)
			}
		}
	})

	t.Run("definitions", func(t *testing.T) {
		// The second is the first after a dump.
		postgrestest.Exec(t, p.here, "ALTER TABLE item ADD CONSTRAINT sane CHECK (n BETWEEN 0 AND 9 AND id > 0)")
		postgrestest.Exec(t, p.there, "ALTER TABLE item ADD CONSTRAINT sane CHECK ((((n >= 0) AND (n <= 9)) AND (id > 0)))")
		if _, err := p.here.Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY failed ON item (n)"); err == nil {
			t.Fatal("the index was built")
		}
		own := read(t, here, Part{Kind: Objects})
		if !slices.ContainsFunc(own.Unsettled, func(key []string) bool { return key[1] == "public.failed" }) {
			t.Errorf("unsettled are %q, want the index", own.Unsettled)
		}
		if theirs := read(t, there, Part{Kind: Objects, Digest: own.Digest}); theirs.Digest != own.Digest || theirs.Each != nil {
			t.Errorf("equal schemas differ in %q", differing(t, Part{Kind: Objects}))
		}
		postgrestest.Exec(t, p.there, "GRANT SELECT ON item, keyless TO PUBLIC")
		if got := differing(t, Part{Kind: Objects, Names: []string{"public.item", "public.owned"}}); !slices.Equal(got, []string{"relation public.item"}) {
			t.Errorf("of two names %q differ", got)
		}
		if _, err := p.leader.Schema(t.Context(), "public.item"); err != nil {
			t.Fatal(err)
		}
		if got := p.compared()[0].Differences; len(got) != 1 || got[0].Key[1] != "public.item" {
			t.Errorf("the log finds %v for one name", got)
		}
	})

	t.Run("waiting costs a tenth", func(t *testing.T) {
		if cost := here.Cost(t.Context(), 0); cost <= 0 {
			t.Errorf("the readings so far have cost %v", cost)
		}
		if cost := here.Cost(t.Context(), 10*time.Hour); cost != time.Hour {
			t.Errorf("ten idle hours cost %v", cost)
		}
	})

	t.Run("a reading gives way", func(t *testing.T) {
		reading, done := make(chan struct{}), make(chan error, 1)
		go func() {
			done <- here.aside(t.Context(), func() error {
				_, err := here.conn.Exec(t.Context(), "SELECT FROM public.item")
				if close(reading); err == nil {
					_, err = here.conn.Exec(t.Context(), "SELECT pg_sleep(600)")
				}
				return err
			})
		}()
		<-reading
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := p.here.Exec(ctx, "TRUNCATE item"); err != nil {
			t.Fatal(err)
		}
		if err := <-done; !errors.Is(err, errYielded) {
			t.Errorf("the reading has ended with %v", err)
		}
	})
}

// A seeded region has its definitions from a dump, and the server prints some of them in another way afterwards.
func TestReaderAfterRestore(t *testing.T) {
	p := newTwo(t)
	postgrestest.Exec(t, p.here, unprinted...)
	postgrestest.Exec(t, p.here, "CREATE ROLE restored_a", "CREATE ROLE restored_b",
		`CREATE TABLE t (id int PRIMARY KEY, name varchar(9), price numeric, at timestamptz, CHECK (id BETWEEN 0 AND 9 AND price > 0),
			CHECK (name IN ('a', NULL)), CHECK (price = ANY (ARRAY[1, 2])), CHECK (at = ANY (ARRAY[date '2000-01-01'])))`,
		"CREATE INDEX ON t (id) WHERE name NOT IN ('a', 'b') OR id NOT BETWEEN 1 AND 2 OR id = 7",
		"CREATE POLICY p ON t TO restored_b, restored_a USING (EXISTS (SELECT 'a' WHERE name IN (name, 'b')))",
		"CREATE VIEW joined AS SELECT 'a' AS kind, id FROM t UNION ALL SELECT 'b', NULL UNION ALL SELECT NULL, (SELECT 1.5::int)",
		"CREATE VIEW nested AS SELECT id FROM (SELECT id FROM t UNION ALL SELECT NULL) u",
		"CREATE VIEW checked WITH (check_option = local, security_barrier) AS SELECT id FROM t",
		"CREATE FUNCTION f() RETURNS text BEGIN ATOMIC SELECT 'a'; END",
		`DO $$ DECLARE v record; BEGIN
			FOR v IN SELECT * FROM pg_views WHERE schemaname = 'information_schema' LOOP EXECUTE format('CREATE VIEW %I AS %s', v.viewname, v.definition); END LOOP;
		END $$`)
	bin := shared.Server(t).BinDir
	dump, err := exec.CommandContext(t.Context(), filepath.Join(bin, "pg_dump"), "--schema-only", "--exclude-schema=quorate", "--exclude-schema=quorate_fence", p.here.Config().ConnString()).Output()
	if err != nil {
		t.Fatal(err)
	}
	restore := exec.CommandContext(t.Context(), filepath.Join(bin, "psql"), "-X", p.there.Config().ConnString())
	restore.Stdin = bytes.NewReader(dump)
	if out, err := restore.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	differing := func() []Difference {
		all := Part{Kind: Objects}
		own, theirs := readerOf(t, p.here).Read(t.Context(), all), readerOf(t, p.there).Read(t.Context(), all)
		if own.Problem != "" || theirs.Problem != "" {
			t.Fatal(own.Problem, theirs.Problem)
		}
		return differences("", own.Each, theirs.Each)
	}
	if found := differing(); len(found) != 0 {
		t.Fatalf("a restore has changed %v", found)
	}
	throughTheLog := func() Outcome {
		if _, err := p.leader.Schema(t.Context()); err != nil {
			t.Fatal(err)
		}
		return p.compared()[0]
	}
	if o := throughTheLog(); !o.Equal || !slices.ContainsFunc(o.Differences, func(d Difference) bool { return d.Key[1] == "public.t.t_check" && d.What == Respelled }) {
		t.Errorf("after a restore, the comparison through the log gives %+v, want equal schemas and the check with BETWEEN as respelled", o)
	}
	postgrestest.Exec(t, p.there, "ALTER POLICY p ON t TO restored_a", "ALTER VIEW joined RENAME kind TO sort", "CREATE OR REPLACE FUNCTION f() RETURNS text BEGIN ATOMIC SELECT 'b'; END")
	if found := differing(); len(found) != 4 {
		t.Errorf("found %v, want the policy, two columns and the function", found)
	}
	if o := throughTheLog(); o.Equal || o.Differences[0].What == Respelled {
		t.Errorf("the comparison through the log gives %+v, want the true differences first", o)
	}
}
