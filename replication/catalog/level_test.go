package catalog_test

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// messages returns the messages with a prefix that were emitted since its last call.
func messages(t *testing.T, own *pgx.Conn, prefix string) []string {
	t.Helper()
	return query[[]string](t, own, `SELECT coalesce(array_agg(substring(data FROM ' content:(.*)$')), '{}')
		FROM pg_logical_slot_get_changes('probe_' || current_database(), NULL, NULL) WHERE data LIKE 'message: transactional: 1 prefix: `+prefix+`,%'`)
}

// upgradeAt installs again in a database that seems to have another release's functions, and a log level.
func upgradeAt(t *testing.T, own *pgx.Conn, region string, level int) {
	t.Helper()
	postgrestest.Exec(t, own, fmt.Sprint("UPDATE quorate.level SET level = ", level), "UPDATE quorate.version SET objects = ''")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: region}); err != nil {
		t.Fatal(err)
	}
}

// upgradeFrom09 is upgradeAt with the log level of release 0.9.
func upgradeFrom09(t *testing.T, own *pgx.Conn, region string) {
	t.Helper()
	upgradeAt(t, own, region, 15)
}

// TestLevelOfTheLog: every region learns the rise of the level from the log, and the last release refuses the database from then on.
func TestLevelOfTheLog(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, s, "postgres")
	installAt := func(database string, level int) *pgx.Conn {
		postgrestest.Exec(t, admin, "CREATE DATABASE "+database)
		conn := sidecarTo(t, s, database)
		if err := catalog.Install(ctx(t), conn, catalog.Options{ClusterID: "c", Region: "r1", Level: level}); err != nil {
			t.Fatal(err)
		}
		return conn
	}
	isAt := func(conn *pgx.Conn, want string) {
		t.Helper()
		if got := query[string](t, conn, "SELECT concat_ws(' ', level, quorate.at_newest_level(), (SELECT max(version) FROM quorate.version)) FROM quorate.level"); got != want {
			t.Errorf("%s has the level, the answer and the version %s, want %s", conn.Config().Database, got, want)
		}
	}
	own, follower := installAt("one", catalog.LevelMin), installAt("two", 1)
	isAt(own, "16 f 20")
	isAt(follower, "16 f 20")
	isAt(installAt("founded", catalog.LevelMax), "17 t 21")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax + 1}); err == nil {
		t.Error("a database is installed for a log that this binary cannot read")
	}

	open(t, own, 1)
	client := postgrestest.Connect(t, s, "one")
	postgrestest.Exec(t, client, "CREATE ROLE plain; SET ROLE plain")
	refused(t, client, "42501", "SELECT quorate.raise_level(17)")
	postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('probe_one', 'test_decoding')")
	for range 2 { // the second time there is nothing to raise
		if err := catalog.RaiseLevel(ctx(t), own, catalog.LevelMax); err != nil {
			t.Fatal(err)
		}
	}
	sent := messages(t, own, entry.LevelPrefix)
	id, err := catalog.ReadIdentity(ctx(t), own)
	if err != nil || len(sent) != 1 || !catalog.Authentic(id.DDLKey, []byte(sent[0])) {
		t.Fatalf("sent were %q, %v", sent, err)
	}
	if _, err := catalog.ReplayLevel(ctx(t), follower, []byte(`{"level": 6}`)); err != nil {
		t.Fatalf("an old log: %v", err)
	}
	isAt(follower, "16 f 20")
	if _, err := catalog.ReplayLevel(ctx(t), follower, []byte(`{"level": 18}`)); err == nil {
		t.Error("replay accepts a level that this binary cannot read")
	}
	if _, err := catalog.ReplayLevel(ctx(t), follower, []byte(sent[0])); err != nil {
		t.Fatal(err)
	}
	isAt(own, "17 t 21")
	isAt(follower, "17 t 21")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1"}); err != nil {
		t.Errorf("this binary does not know the version of its own level: %v", err)
	}
	isAt(own, "17 t 21")
}
