package catalog_test

import (
	"fmt"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// A client learns the status and the commit time only of ids that its server has assigned while it took the writes.
func TestStatusOfOtherRegionsIsRefused(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"track_commit_timestamp": "on"})
	own, client := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE ROLE plain", "CREATE SCHEMA eu", "CREATE TABLE t (id xid8)", "INSERT INTO t VALUES (pg_current_xact_id())",
		"CREATE VIEW stored AS SELECT pg_xact_status(id) FROM t", "GRANT SELECT ON t, stored TO plain", "SET ROLE plain")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	ended := func(end string) string {
		postgrestest.Exec(t, client, "BEGIN")
		defer postgrestest.Exec(t, client, end)
		return query[string](t, client, "SELECT pg_current_xact_id()::text")
	}
	horizon := func() uint64 {
		id, err := catalog.Horizon(ctx(t), own)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	calls := []string{"pg_xact_status('%s')", "txid_status(%s)", "pg_xact_commit_timestamp('%s'::xid8::xid) IS NOT NULL",
		"(pg_xact_commit_timestamp_origin('%s'::xid8::xid)).timestamp IS NOT NULL"}
	answers := func(id, status string) {
		t.Helper()
		for i, call := range calls {
			want := []string{status, fmt.Sprint(status == "committed")}[i/2]
			if got := query[string](t, client, "SELECT ("+fmt.Sprintf(call, id)+")::text"); got != want {
				t.Errorf("%s for %s: got %s, want %s", call, id, got, want)
			}
		}
	}
	refuses := func(id string) {
		t.Helper()
		for _, call := range calls {
			refused(t, client, "0A000", "SELECT "+fmt.Sprintf(call, id))
		}
	}

	before := ended("COMMIT")
	refuses(before)
	if err := catalog.OpenTerm(ctx(t), own, "main", catalog.Opening{Counter: 1, Replica: 1, Horizon: horizon()}); err != nil {
		t.Fatal(err)
	}
	committed, aborted := ended("COMMIT"), ended("ROLLBACK")
	answers(committed, "committed")
	answers(aborted, "aborted")
	refuses(before)
	refused(t, client, "0A000", "TABLE stored")
	refused(t, client, "22023", "SELECT pg_xact_status('18446744073709551615')")

	// A parallel worker can run the wrappers.
	force := query[string](t, client, "SELECT name FROM pg_settings WHERE name IN ('force_parallel_mode', 'debug_parallel_query')")
	postgrestest.Exec(t, client, "SET "+force+" = on")
	answers(committed, "committed")
	postgrestest.Exec(t, client, "RESET "+force)

	closed(t, own, 2)
	refuses(committed)
	if got := query[string](t, own, "SELECT pg_xact_status($1::text::xid8)", before); got != "committed" {
		t.Errorf("the sidecar gets %s", got)
	}
	open(t, own, 3) // no other region has led in between
	answers(committed, "committed")

	// This region leads a shard, and not main.
	closed(t, own, 4)
	eu := catalog.Placed{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r1", Apart: true, Decided: 10}
	if err := catalog.PlaceShards(ctx(t), own, []catalog.Placed{eu}); err != nil {
		t.Fatal(err)
	}
	openGate(t, own, eu, 1, horizon())
	refuses(committed)
	postgrestest.Exec(t, client, "SET "+force+" = on")
	answers(ended("ROLLBACK"), "aborted")
}
