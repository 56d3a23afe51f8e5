package preflight_test

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/preflight"
)

func TestAdoption(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"allow_in_place_tablespaces": "on"})
	own, client := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	found := func() map[string]string {
		problems, err := preflight.Adoption(ctx(t), own)
		must(t, err)
		texts := map[string]string{}
		for _, p := range problems {
			texts[p.Name] = p.Text
		}
		return texts
	}
	postgrestest.Exec(t, client, "CREATE TABLE plain (id int PRIMARY KEY)", "CREATE UNLOGGED TABLE scratch ()", "CREATE PUBLICATION named FOR TABLE plain",
		"CREATE ROLE modern LOGIN PASSWORD 'secret'")
	if got := found(); len(got) > 0 {
		t.Errorf("an ordinary database has problems: %v", got)
	}
	postgrestest.Exec(t, client, `CREATE PUBLICATION "For all" FOR ALL TABLES`, "CREATE TABLE nothing (id int PRIMARY KEY)", "ALTER TABLE nothing REPLICA IDENTITY NOTHING",
		"DO $$ BEGIN FOR i IN 10..21 LOOP EXECUTE format('CREATE TABLE keyless%s ()', i); END LOOP; END $$",
		"SET password_encryption = md5", "CREATE ROLE dated LOGIN PASSWORD 'secret'", "CREATE TABLESPACE fast LOCATION ''",
		"CREATE EXTENSION lo", "UPDATE pg_extension SET extname = 'timescaledb' WHERE extname = 'lo'")
	got := found()
	for name, end := range map[string]string{"publications": `: "For all"`, "replica_identity": ": public.nothing", "tables_without_key": "public.keyless19, and 2 more",
		"md5_passwords": ": dated", "tablespaces": ": fast", "extensions": ": timescaledb"} {
		if !strings.HasSuffix(got[name], end) {
			t.Errorf("%s: %q does not end with %q", name, got[name], end)
		}
	}
	must(t, catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}))
	if got := found(); len(got) > 0 {
		t.Errorf("a database of a cluster has problems: %v", got)
	}
}
