package sqlcheck

import (
	"errors"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
	"quorate/test/skip"
)

var rewrite = flag.Bool("rewrite", false, "write new golden files to testdata")

// ours is a condition on pg_proc p: all functions that Quorate installs, with the wrappers of built-in ones.
const ours = `(p.pronamespace::regnamespace::text IN ('quorate', 'quorate_fence', 'pg_quorate_slots')
	OR p.pronamespace = 'pg_catalog'::regnamespace AND p.oid >= 16320)`

// checkerBin returns the directory of the programs of a server that has plpgsql_check, or "".
func checkerBin() string {
	libraries, _ := filepath.Glob("/usr/lib/postgresql/*/lib/plpgsql_check.so") // the pattern is well-formed
	if len(libraries) == 0 {
		return ""
	}
	return filepath.Join(libraries[len(libraries)-1], "..", "..", "bin")
}

func lines(t *testing.T, conn *pgx.Conn, query string, args ...any) []string {
	t.Helper()
	rows, _ := conn.Query(t.Context(), query, args...)
	all, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestInstalledSQL(t *testing.T) {
	bin := checkerBin()
	s := postgrestest.StartFrom(t, bin, nil)
	own := catalogtest.Sidecar(t, s, "postgres")
	ctx := t.Context()
	postgrestest.Exec(t, own, "CREATE SCHEMA eu", "CREATE SCHEMA checker", mutant)
	if bin != "" {
		postgrestest.Exec(t, own, "CREATE EXTENSION plpgsql_check SCHEMA checker")
	}
	if err := errors.Join(catalog.Install(ctx, own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}),
		catalog.WriteIncarnation(ctx, own, 7), catalog.InstallSlotSchema(ctx, own)); err != nil {
		t.Fatal(err)
	}
	check := func(t *testing.T, condition string) {
		if bin == "" {
			skip.Because(t, skip.NoProgram, "plpgsql_check; deploy/setup.sh plpgsql_check installs it")
		}
		requireNoFindings(t, s, condition)
	}

	t.Run("fence", func(t *testing.T) { requireGolden(t, own, "fence.sql") })
	t.Run("plpgsql_check", func(t *testing.T) { check(t, ours) })
	if err := catalog.PlaceShards(ctx, own, []catalog.Placed{{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r2"}}); err != nil {
		t.Fatal(err)
	}
	t.Run("fence with shards", func(t *testing.T) { requireGolden(t, own, "fence_with_shards.sql") })
	t.Run("plpgsql_check with shards", func(t *testing.T) { check(t, generated) })
	t.Run("callers", func(t *testing.T) { requireCallers(t, own) })
}

// generated is a condition on pg_proc p: the functions that make_fence, make_gate and make_tell_id create.
const generated = `p.oid::regproc::text ~ '^quorate\.(check_fence|pass|quick_announce|quick_enter|tell_id)$|^quorate_fence\.(fence|fence_2|pass_2|row_2)$'`

func requireGolden(t *testing.T, conn *pgx.Conn, name string) {
	file := filepath.Join("testdata", name)
	got := strings.Join(lines(t, conn, "SELECT pg_get_functiondef(p.oid) FROM pg_proc p WHERE "+generated+` ORDER BY p.oid::regproc::text COLLATE "C"`), "\n")
	if *rewrite {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("the generated functions differ from %s: run this test with -rewrite, and review the diff. They are now:\n%s", file, got)
	}
}
