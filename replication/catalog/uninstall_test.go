package catalog_test

import (
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// The database of a re-seeded region never made commits wait, because its predecessor
// had already changed the setting. Uninstalling releases the commits all the same.
func TestUninstallReleasesCommitsOfASeededDatabase(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	if err := catalog.EnsureSynchronous(ctx(t), own, "quorate"); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, own, "DELETE FROM quorate.system_setting")
	if err := catalog.Uninstall(ctx(t), own, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	client := postgrestest.Connect(t, s, "postgres")
	if got := query[string](t, client, "SELECT current_setting('synchronous_standby_names')"); got != "" {
		t.Errorf("synchronous_standby_names is %q: every commit waits for a sidecar that is gone", got)
	}
}

// Without synchronous_standby_names, COMMIT would return before any other region has the
// transaction, for as long as the sidecar takes to set it again.
func TestUninstallBesideASidecarChangesNothing(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	if err := catalog.EnsureSynchronous(ctx(t), own, "quorate"); err != nil {
		t.Fatal(err)
	}
	name := query[string](t, own, "SELECT current_database()")
	postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput')")
	sidecar, err := pgconn.Connect(ctx(t), s.DSN(name)+"?replication=database")
	if err != nil {
		t.Fatal(err)
	}
	err = pglogrepl.StartReplication(ctx(t), sidecar, "quorate_0000000000000001", 0, pglogrepl.StartReplicationOptions{PluginArgs: []string{"proto_version '1'", "publication_names 'quorate'"}})
	if err != nil {
		t.Fatal(err)
	}
	if err := catalog.Uninstall(ctx(t), own, catalog.UninstallOptions{}); err == nil || !strings.Contains(err.Error(), "nothing was changed") {
		t.Errorf("beside a sidecar: %v", err)
	}
	client := postgrestest.Connect(t, s, name)
	if got := query[string](t, client, "SELECT current_setting('synchronous_standby_names')"); got == "" {
		t.Error("synchronous_standby_names is empty: commits do not wait")
	}
	if err := sidecar.Close(ctx(t)); err != nil {
		t.Fatal(err)
	}
	if err := catalog.Uninstall(ctx(t), own, catalog.UninstallOptions{}); err != nil {
		t.Errorf("after its end: %v", err)
	}
}

// The sidecar was killed while its own connection limit was in force.
func TestUninstallRestoresTheConnectionLimit(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	name := query[string](t, own, "SELECT current_database()")
	postgrestest.Exec(t, own, "ALTER DATABASE "+name+" CONNECTION LIMIT 0", "ALTER DATABASE "+name+" SET "+catalog.LimitSetting+" = '12'")
	again := postgrestest.Connect(t, s, name)
	if err := catalog.Uninstall(ctx(t), again, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	if got := query[string](t, again, "SELECT datconnlimit || ' ' || (SELECT count(*) FROM pg_db_role_setting WHERE setdatabase = d.oid) FROM pg_database d WHERE datname = current_database()"); got != "12 0" {
		t.Errorf("limit and settings are %s, want 12 and none", got)
	}
}
