package preflight_test

import (
	"slices"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
)

func problemNames(t *testing.T, problems []preflight.Problem, fatal bool) []string {
	t.Helper()
	names := []string{}
	for _, p := range problems {
		if p.Text == "" || p.Mend == "" {
			t.Errorf("%+v: no text or no mend", p)
		}
		if p.Fatal == fatal {
			names = append(names, p.Name)
		}
	}
	slices.Sort(names)
	return names
}

func TestCheck(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own := postgrestest.Connect(t, s, "postgres")
	info, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{ReplicationSlot: "quorate_0000000000000001"})
	if err != nil || len(problems) != 0 {
		t.Fatalf("a fit server: %v, %v", problems, err)
	}
	if info.Version/10000 < 15 || info.SystemIdentifier == "" || info.Timeline != 1 || info.Database != "postgres" || info.Encoding != "UTF8" {
		t.Errorf("info is %+v", info)
	}

	postgrestest.Exec(t, own, "CREATE ROLE standby REPLICATION LOGIN", "CREATE ROLE plain LOGIN", "CREATE DATABASE other", "CREATE DATABASE postgres_quorate_old",
		"CREATE SUBSCRIPTION s CONNECTION 'dbname=x' PUBLICATION p WITH (connect = false)",
		"SELECT pg_create_physical_replication_slot('quorate_0000000000000001')")
	for _, db := range []string{"other", "postgres_quorate_old"} {
		postgrestest.Exec(t, postgrestest.Connect(t, s, db), "CREATE TABLE t ()")
	}
	_, problems, err = preflight.Check(ctx(t), own, preflight.CheckOptions{ReplicationSlot: "quorate_0000000000000001"})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := problemNames(t, problems, true), []string{"other_databases", "replication_slot", "subscriptions"}; !slices.Equal(got, want) {
		t.Errorf("faults %q, want %q", got, want)
	}
	if got, want := problemNames(t, problems, false), []string{"replication_roles"}; !slices.Equal(got, want) {
		t.Errorf("warnings %q, want %q", got, want)
	}

	plain := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, plain, "SET ROLE plain")
	_, problems, err = preflight.Check(ctx(t), plain, preflight.CheckOptions{})
	if err != nil || !slices.Equal(problemNames(t, problems, true), []string{"privileges"}) {
		t.Errorf("without privileges: %v, %v", problems, err)
	}
}

func TestCheckOfAnUnfitServer(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"wal_level": "replica", "fsync": "off", "full_page_writes": "off", "max_prepared_transactions": "5",
		"max_slot_wal_keep_size": "100MB", "max_replication_slots": "0", "max_wal_senders": "1", "superuser_reserved_connections": "0", "max_connections": "20",
		"synchronous_standby_names": "walreceiver", "track_counts": "off"})
	_, problems, err := preflight.Check(ctx(t), postgrestest.Connect(t, s, "postgres"), preflight.CheckOptions{})
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"fsync", "full_page_writes", "max_prepared_transactions", "max_replication_slots", "max_slot_wal_keep_size", "max_wal_senders",
		"replication_origins", "synchronous_standby_names", "wal_level"}
	if got := problemNames(t, problems, true); !slices.Equal(got, want) {
		t.Errorf("faults %q, want %q", got, want)
	}
	if got := problemNames(t, problems, false); !slices.Equal(got, []string{"max_connections", "superuser_reserved_connections", "track_counts"}) {
		t.Errorf("warnings %q", got)
	}
}

// A region that runs already has its replication slot, so check need not find room for
// another one.
func TestCheckWhileItRuns(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"wal_level": "logical", "max_replication_slots": "2"})
	own := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput')")
	if _, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{}); err != nil || len(problems) != 0 {
		t.Errorf("%v, %v", problems, err)
	}
}

// No server of an unsupported version is at hand: this one says it is.
func TestCheckOfAnOldServer(t *testing.T) {
	t.Parallel()
	own := sidecar(t, postgrestest.Start(t, nil))
	postgrestest.Exec(t, own, "CREATE SCHEMA old", `CREATE FUNCTION old.current_setting(text) RETURNS text LANGUAGE sql AS
		$$SELECT CASE WHEN $1 = 'server_version_num' THEN '140012' ELSE pg_catalog.current_setting($1) END$$`, "SET search_path = old, pg_catalog")
	_, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{})
	if err != nil || len(problems) != 1 || !problems[0].Fatal || problems[0].Text != "PostgreSQL 14 is too old" || problems[0].Mend != "upgrade to PostgreSQL 15 to 19" {
		t.Errorf("%+v, %v", problems, err)
	}
}

// Who is set up not to wait in COMMIT is named, wherever that is set.
func TestCheckOfSessionsThatDoNotWait(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own := postgrestest.Connect(t, s, "postgres")
	find := func() string {
		t.Helper()
		_, problems, err := preflight.Check(ctx(t), own, preflight.CheckOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range problems {
			if p.Name == preflight.ProblemNotWaiting {
				return p.Text
			}
		}
		return ""
	}
	postgrestest.Exec(t, own, "CREATE DATABASE other", "CREATE ROLE waits", "CREATE ROLE hasty", "ALTER ROLE waits SET synchronous_commit = remote_apply",
		"ALTER ROLE hasty IN DATABASE other SET synchronous_commit = off", "ALTER DATABASE other SET synchronous_commit = off")
	if got := find(); got != "" {
		t.Errorf("told: %s", got)
	}
	postgrestest.Exec(t, own, "ALTER ROLE hasty SET synchronous_commit = off", "ALTER ROLE hasty IN DATABASE postgres SET synchronous_commit = LOCAL",
		"ALTER DATABASE postgres SET synchronous_commit = local", "ALTER SYSTEM SET synchronous_commit = off")
	const want = "the server, database postgres, role hasty, role hasty in database postgres:"
	if got := find(); !strings.Contains(got, want) {
		t.Errorf("told: %s; want %s", got, want)
	}
}

// Clients can take the connections that an ordinary role needs, unless theirs are limited.
func TestConnectionsLeft(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, admin := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	for _, step := range []struct {
		sql  string
		want []string
	}{
		{"SELECT", nil},
		{"CREATE ROLE web LOGIN", []string{"connections"}},
		{"ALTER ROLE web CONNECTION LIMIT 150", nil},
		{"ALTER ROLE web CONNECTION LIMIT 190", []string{"connections"}},
		{"DROP ROLE web", nil},
		{"ALTER DATABASE postgres CONNECTION LIMIT 100", []string{"connections"}},
	} {
		postgrestest.Exec(t, admin, step.sql)
		problems, err := preflight.CheckLogin(ctx(t), own, "postgres")
		if got := problemNames(t, problems, false); err != nil || !slices.Equal(got, step.want) {
			t.Errorf("%s: %v, %q, want %q", step.sql, err, problems, step.want)
		}
	}
}
