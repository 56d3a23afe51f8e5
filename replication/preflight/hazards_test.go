package preflight_test

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/test/skip"
)

// runFix runs a fix as it is pasted into psql, which skips the comment, or into the shell. One
// that is a transaction can also be the argument of psql -c, which sends it as a whole.
func runFix(t *testing.T, conn *pgx.Conn, p preflight.Problem) {
	t.Helper()
	if !strings.HasPrefix(p.SQL(), "psql ") {
		statements := []string{p.SQL()}
		if !strings.HasPrefix(p.SQL(), "BEGIN ") {
			sql, _, _ := strings.Cut(p.SQL(), "; --")
			statements = strings.Split(sql, "; ")
		}
		for _, sql := range statements {
			if _, err := conn.PgConn().Exec(ctx(t), sql).ReadAll(); err != nil {
				t.Errorf("%s: %v", sql, err)
			}
		}
		return
	}
	command := exec.CommandContext(ctx(t), "sh", "-c", p.SQL())
	cfg := conn.Config()
	command.Env = append(os.Environ(), "PGHOST="+cfg.Host, fmt.Sprintf("PGPORT=%d", cfg.Port), "PGUSER=postgres")
	if out, err := command.CombinedOutput(); err != nil {
		t.Errorf("%s: %v, %s", p.SQL(), err, out)
	}
}

// Each hazard is found, and gone when its fix was pasted.
func TestHazardsAndTheirFixes(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"wal_level": "logical"})
	own := sidecar(t, s)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	open(t, own, 1)
	hazards := func() map[string]preflight.Problem {
		t.Helper()
		problems, err := preflight.Hazards(ctx(t), own)
		if err != nil {
			t.Fatal(err)
		}
		found := map[string]preflight.Problem{}
		for _, p := range problems {
			found[p.Name] = p
		}
		return found
	}
	postgrestest.Exec(t, own, "CREATE TABLE t (id int)", "INSERT INTO t VALUES (1), (1)", "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput')")
	if found := hazards(); len(found) != 0 {
		t.Fatalf("nothing is wrong, and told is %v", found)
	}

	postgrestest.Exec(t, own, "SELECT pg_create_physical_replication_slot('old_standby', true)",
		"UPDATE pg_trigger SET tgenabled = 'D' WHERE tgname = 'quorate_fence'", `ALTER EVENT TRIGGER "!quorate_ddl_end" DISABLE`)
	if _, err := own.Exec(ctx(t), "CREATE UNIQUE INDEX CONCURRENTLY twice ON t (id)"); err == nil {
		t.Fatal("two equal rows have a unique index")
	}
	postgrestest.Exec(t, own, "TRUNCATE t")
	found := hazards()
	for name, text := range map[string]string{
		"wal_kept": "old_standby", "invalid_index": "public.twice", "fence": "t has no fence", "event_trigger": "!quorate_ddl_end",
	} {
		p, ok := found[name]
		if !ok || !strings.Contains(p.Text, text) {
			t.Errorf("%s: told is %+v", name, p)
			continue
		}
		runFix(t, own, p)
	}
	if found := hazards(); len(found) != 0 {
		t.Errorf("after all fixes: %v", found)
	}
}

// Where a region does not lead, DROP INDEX is refused. REINDEX CONCURRENTLY is not, and can fail.
func TestInvalidIndexesOfAFollower(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"wal_level": "logical"})
	own := sidecar(t, s)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	open(t, own, 1)
	postgrestest.Exec(t, own, "CREATE TABLE t (id int PRIMARY KEY, name text)", "CREATE INDEX built ON t (name)")
	closed(t, own, 2)
	client := postgrestest.Connect(t, s, own.Config().Database)
	postgrestest.Exec(t, client, "SET default_transaction_read_only = on", "SET lock_timeout = '1s'")
	reader := postgrestest.Connect(t, s, own.Config().Database)
	postgrestest.Exec(t, reader, "BEGIN", "SELECT FROM t")
	if _, err := client.Exec(ctx(t), "REINDEX TABLE CONCURRENTLY t"); err == nil {
		t.Fatal("REINDEX did not wait for a reader")
	}
	postgrestest.Exec(t, reader, "COMMIT")
	postgrestest.Exec(t, client, "RESET lock_timeout")
	refused(t, client, "25006", "DROP INDEX t_pkey_ccnew")
	problems, err := preflight.Hazards(ctx(t), own)
	if err != nil || len(problems) != 3 { // with that of the table for long values
		t.Fatalf("told is %+v (%v)", problems, err)
	}
	for _, p := range problems {
		runFix(t, client, p)
	}
	if problems, err := preflight.Hazards(ctx(t), own); err != nil || len(problems) != 0 {
		t.Errorf("after all fixes: %+v (%v)", problems, err)
	}

	// What the leader made is not dropped in one region.
	refused(t, own, "55000", "SELECT quorate.drop_invalid_index('built')")
	postgrestest.Exec(t, own, "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'built'::regclass")
	refused(t, own, "55000", "SELECT quorate.drop_invalid_index('built')")
	if problems, err := preflight.Hazards(ctx(t), own); err != nil || len(problems) != 1 || !strings.HasPrefix(problems[0].SQL(), "paxosctl leader transfer --to r1 ") {
		t.Errorf("told is %+v (%v)", problems, err)
	}
}

// The leader drops an invalid index with plain SQL, unless it belongs to a shard that another
// region may lead.
func TestInvalidIndexesOfTheLeader(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"wal_level": "logical"})
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE SCHEMA eu", "CREATE TABLE t (id int)", "CREATE TABLE eu.t (id int)", "CREATE INDEX t_ccnew ON t (id)", "CREATE INDEX t_ccold ON eu.t (id)",
		"UPDATE pg_index SET indisvalid = false WHERE indexrelid IN ('t_ccnew'::regclass, 'eu.t_ccold'::regclass)")
	told := func(want ...string) {
		t.Helper()
		problems, err := preflight.Hazards(ctx(t), own)
		var got []string
		for _, p := range problems {
			got = append(got, p.SQL())
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("told is %q (%v), want %q", got, err, want)
		}
	}
	told("DROP INDEX CONCURRENTLY eu.t_ccold;", "DROP INDEX CONCURRENTLY public.t_ccnew;") // not installed yet
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	open(t, own, 1)
	must(t, catalog.PlaceShards(ctx(t), own, []catalog.Placed{{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r1", Apart: true, Decided: 10}}))
	told("BEGIN READ WRITE; SELECT quorate.drop_invalid_index('eu.t_ccold'); COMMIT;", "DROP INDEX CONCURRENTLY public.t_ccnew;")
}

// An upgrade of the operating system can change how text is sorted.
func TestChangedCollation(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"wal_level": "logical"})
	conn := postgrestest.Connect(t, s, "postgres")
	if _, err := conn.Exec(ctx(t), `CREATE DATABASE "Shop 1" TEMPLATE template0 ENCODING 'UTF8' LOCALE_PROVIDER icu ICU_LOCALE 'en'`); err != nil {
		skip.Because(t, skip.NoServerOption, "ICU: %v", err)
	}
	postgrestest.Exec(t, conn, "UPDATE pg_database SET datcollversion = '57.1' WHERE datname = 'Shop 1'")
	own := postgrestest.Connect(t, s, "Shop 1")
	postgrestest.Exec(t, own, "CREATE TABLE t (name text PRIMARY KEY)")
	found, err := preflight.Hazards(ctx(t), own)
	if err != nil || len(found) != 1 || found[0].Name != "collation" || !strings.Contains(found[0].Text, "57.1") {
		t.Fatalf("told is %+v (%v)", found, err)
	}
	runFix(t, own, found[0])
	if found, err := preflight.Hazards(ctx(t), own); err != nil || len(found) != 0 {
		t.Errorf("after the fix: %+v (%v)", found, err)
	}
}

// So can it change a collation that only some columns have.
func TestChangedCollationOfColumns(t *testing.T) {
	s, own := installed(t)
	postgrestest.NeedICU(t, s)
	open(t, own, 1)
	postgrestest.Exec(t, own, "CREATE COLLATION german (provider = icu, locale = 'de')", "CREATE COLLATION unused (provider = icu, locale = 'fr')",
		`CREATE TABLE "My t" (name text COLLATE german, other text)`, `CREATE INDEX ON "My t" (name)`, `CREATE INDEX ON "My t" (lower(other) COLLATE german)`,
		"UPDATE pg_collation SET collversion = '57.1' WHERE collname IN ('german', 'unused')")
	found, err := preflight.Hazards(ctx(t), own)
	if err != nil || len(found) != 1 || found[0].Name != "collation" || !strings.HasSuffix(found[0].Text, `: public."My t_lower_idx", public."My t_name_idx"`) {
		t.Fatalf("told is %+v (%v)", found, err)
	}
	runFix(t, own, found[0])
	if found, err := preflight.Hazards(ctx(t), own); err != nil || len(found) != 0 {
		t.Errorf("after the fix: %+v (%v)", found, err)
	}
	// The manual's step for the collations that nothing uses.
	const changed = " FROM pg_collation WHERE collversion <> pg_collation_actual_version(oid)"
	postgrestest.Exec(t, own, "SELECT quorate.refresh_collation(oid)"+changed)
	var left int
	if err := own.QueryRow(ctx(t), "SELECT count(*)"+changed).Scan(&left); err != nil || left != 0 {
		t.Errorf("%d collations keep their old versions: %v", left, err)
	}
}

func TestFixesCanBePasted(t *testing.T) {
	for mend, want := range map[string]string{
		"SELECT pg_terminate_backend(7)":                                           "SELECT pg_terminate_backend(7);",
		"ALTER SYSTEM SET wal_level = logical, then restart the server":            "ALTER SYSTEM SET wal_level = logical; -- then restart the server",
		"ALTER SYSTEM SET fsync = on, then SELECT pg_reload_conf()":                "ALTER SYSTEM SET fsync = on; SELECT pg_reload_conf();",
		"ALTER ROLE … NOREPLICATION, or reject their connections":                  "-- ALTER ROLE … NOREPLICATION, or reject their connections",
		"upgrade to PostgreSQL 15.14 or newer, then SELECT pg_reload_conf() there": "-- upgrade to PostgreSQL 15.14 or newer, then SELECT pg_reload_conf() there",
	} {
		if got := (preflight.Problem{Mend: mend}).SQL(); got != want {
			t.Errorf("%q: %q, want %q", mend, got, want)
		}
	}
}

// A setting for sessions is printed with the statement that removes it.
func TestFixOfSessionsThatDoNotWait(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE ROLE hasty", "ALTER ROLE hasty SET synchronous_commit = off", "ALTER ROLE hasty IN DATABASE postgres SET synchronous_commit = local",
		"ALTER DATABASE postgres SET synchronous_commit = local", "ALTER SYSTEM SET synchronous_commit = off")
	told := func() (p preflight.Problem) {
		t.Helper()
		_, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if i := slices.IndexFunc(problems, func(p preflight.Problem) bool { return p.Name == preflight.ProblemNotWaiting }); i >= 0 {
			p = problems[i]
		}
		return p
	}
	runFix(t, own, told())
	if p := told(); p.Name != "" {
		t.Errorf("after its fix: %+v", p)
	}
}
