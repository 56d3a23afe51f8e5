package catalog_test

import (
	"strings"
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

// TestLevelOfTheLog: a change that older regions cannot read is refused until the level
// rises, which every region learns from the log.
func TestLevelOfTheLog(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, client := leader(t, s, "one")
	follower := region(t, s, "two")
	if level, err := catalog.ReadLevel(ctx(t), own); err != nil || level != catalog.Level {
		t.Fatalf("a new database begins at level %d, %v", level, err)
	}
	for _, conn := range []*pgx.Conn{own, follower} { // as an upgrade leaves them
		postgrestest.Exec(t, conn, "UPDATE quorate.level SET level = 1")
	}
	if e := refused(t, client, "0A000", "SELECT quorate.require_level(2, 'roles')"); !strings.Contains(e.Hint, "Upgrade") {
		t.Errorf("the hint is %q", e.Hint)
	}
	postgrestest.Exec(t, client, "CREATE ROLE plain; SET ROLE plain")
	refused(t, client, "42501", "SELECT quorate.raise_level(2)")

	for range 2 { // the second time there is nothing to raise
		if err := catalog.RaiseLevel(ctx(t), own, 2); err != nil {
			t.Fatal(err)
		}
	}
	postgrestest.Exec(t, client, "SELECT quorate.require_level(2, 'roles')")
	sent := messages(t, own, entry.LevelPrefix)
	id, err := catalog.ReadIdentity(ctx(t), own)
	if err != nil || len(sent) != 1 || !catalog.Authentic(id.DDLKey, []byte(sent[0])) {
		t.Fatalf("sent were %q, %v", sent, err)
	}
	if level, err := catalog.ReplayLevel(ctx(t), follower, []byte(sent[0])); err != nil || level != 2 {
		t.Fatalf("replayed level %d, %v", level, err)
	}
	if level, err := catalog.ReadLevel(ctx(t), follower); err != nil || level != 2 {
		t.Errorf("the follower is at level %d, %v", level, err)
	}
}

// Released binaries refuse a database by its schema version, so that has to rise with the level
// whose entries they would skip. Shards can still be made afterwards.
func TestSameServerLevelRaisesTheVersion(t *testing.T) {
	t.Parallel()
	s, raised := installed(t)
	if err := catalog.RaiseLevel(ctx(t), raised, catalog.LevelSameServer); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, raised, "CREATE DATABASE founded")
	founded := postgrestest.Connect(t, s, "founded")
	for _, conn := range []*pgx.Conn{raised, founded} {
		if err := catalog.Install(ctx(t), conn, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelSameServer}); err != nil {
			t.Fatal(err)
		}
		if err := catalog.SetPosition(ctx(t), conn, "quorate_1_2", 7); err != nil {
			t.Fatal(err)
		}
		if got := query[int](t, conn, "SELECT max(version) FROM quorate.version WHERE objects IS NOT NULL"); got != 10 {
			t.Errorf("version %d, want 10", got)
		}
	}
	for level := catalog.LevelSameServer + 1; level <= catalog.LevelMax; level++ {
		if err := catalog.RaiseLevel(ctx(t), raised, level); err != nil {
			t.Fatal(err)
		}
		if got, want := query[int](t, raised, "SELECT max(version) FROM quorate.version"), 10+level-catalog.LevelSameServer; got != want {
			t.Errorf("version %d at level %d, want %d", got, level, want)
		}
	}
	if err := catalog.Install(ctx(t), raised, catalog.Options{ClusterID: "c", Region: "r1"}); err != nil {
		t.Errorf("this binary does not know the version of its own level: %v", err)
	}
}

func TestLevelAmong(t *testing.T) {
	for readByAll, want := range map[int][2]int{1: {1, 1}, 2: {2, 2}, 3: {2, 3}, 4: {2, 3}, 5: {2, 5}, 6: {6, 6}, 7: {7, 7}, 8: {8, 8}, 9: {9, 9}, 10: {10, 10}, 11: {11, 11}, 12: {12, 12}, 13: {13, 13}, 14: {14, 14}, 15: {15, 15}, 16: {15, 15}} {
		if got := [2]int{catalog.LevelAmong(readByAll, false), catalog.LevelAmong(readByAll, true)}; got != want {
			t.Errorf("all read level %d: %v without and with shards, want %v", readByAll, got, want)
		}
	}
}
