package catalog_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
	"quorate/replication/preflight"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// An earlier version would leave the wrappers behind, so they come with the log level. Uninstall gives the server
// the positions, and leaves what a user has named after Quorate.
func TestOriginsFromUpgradeToUninstall(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE ROLE mover", "GRANT EXECUTE ON FUNCTION pg_replication_origin_progress TO mover",
		"CREATE VIEW reached AS SELECT pg_replication_origin_progress('quorate_migration', false)::text AS lsn",
		"SELECT pg_create_logical_replication_slot('quorate_backup', 'pgoutput')")
	const builtIn = "SELECT (SELECT count(*) FROM pg_proc WHERE proname ~ 'replication_origin') || pg_get_viewdef('pg_replication_origin_status')"
	before := query[string](t, client, builtIn)
	own := catalogtest.Sidecar(t, s, "postgres")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, own, "SELECT quorate.open_fence('main', 1, 1)")
	postgrestest.Exec(t, client, "SELECT pg_replication_origin_create('quorate_migration')", "SELECT pg_replication_origin_advance('quorate_migration', '1/5')")
	const seen = `SELECT concat_ws(' ', (SELECT lsn FROM reached), (SELECT remote_lsn FROM pg_replication_origin_status WHERE external_id = 'quorate_migration'),
		has_function_privilege('mover', 'pg_replication_origin_progress(text, bool)', 'EXECUTE'), (SELECT string_agg(slot_name, ' ') FROM pg_replication_slots))`
	const want = "1/5 1/5 t quorate_backup"
	if got := query[string](t, client, seen+" || ' ' || (SELECT remote_lsn FROM quorate.origin)"); got != want+" 1/5" {
		t.Errorf("with the wrappers: %s", got)
	}
	for range 2 {
		if err := catalog.Uninstall(ctx(t), own, catalog.UninstallOptions{}); err != nil {
			t.Fatal(err)
		}
		if got := query[string](t, client, seen); got != want || query[string](t, client, builtIn) != before {
			t.Errorf("after the uninstallation: %s, and the functions are %s", got, query[string](t, client, builtIn))
		}
	}
}

// No standby answers here, so a COMMIT waits until it is cancelled.
func TestProgressOfAnOriginWaitsForCommits(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own := catalogtest.Sidecar(t, s, "postgres")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, own, "SELECT quorate.open_fence('main', 1, 1)")
	applier, asker := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, applier, "SELECT pg_replication_origin_create('o')", "SELECT pg_replication_origin_session_setup('o')")
	postgrestest.RequireStandby(t, own, "absent")
	// blocked returns the result of a statement later, and now sees to it that the statement waits for an event.
	blocked := func(conn *pgx.Conn, sql, event string) <-chan string {
		t.Helper()
		answer, pid := make(chan string, 1), conn.PgConn().PID()
		go func() {
			result := conn.PgConn().ExecParams(t.Context(), sql, nil, nil, nil, nil).Read()
			answer <- fmt.Sprintf("%s %v", result.Rows, result.Err)
		}()
		eventually.NoError(t, time.Minute, sql+" waits for "+event, func(ctx context.Context) error {
			return own.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = $2", pid, event).Scan()
		})
		return answer
	}
	const release = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

	postgrestest.Exec(t, applier, "BEGIN", "SELECT pg_replication_origin_xact_setup('0/1', now())")
	if !query[bool](t, asker, "SELECT pg_replication_origin_progress('o', false) IS NULL") {
		t.Error("the position counts an open transaction")
	}
	committed := blocked(applier, "COMMIT", "SyncRep")
	answer := blocked(asker, "SELECT pg_replication_origin_progress('o', false)", "PgSleep")
	postgrestest.Exec(t, own, release)
	if _, got := <-committed, <-answer; got != "[[0/1]] <nil>" {
		t.Errorf("beside a COMMIT that waits, the position is %s", got)
	}

	postgrestest.Exec(t, applier, "SET synchronous_commit = off", "BEGIN", "SELECT pg_replication_origin_xact_setup('0/2', now())", "COMMIT")
	for _, call := range []string{"progress('o', true)", "session_progress(true)"} {
		answer := blocked(applier, "SELECT pg_replication_origin_"+call, "SyncRep")
		postgrestest.Exec(t, own, release)
		if got := <-answer; got != "[[0/2]] <nil>" || query[string](t, applier, "SHOW synchronous_commit") != "off" {
			t.Errorf("%s returns %s, or has changed the session", call, got)
		}
	}
}

func TestSubscriptionOfPglogicalIsRefused(t *testing.T) {
	t.Parallel()
	plain, _ := installed(t)
	if !query[bool](t, postgrestest.Connect(t, plain, "postgres"), "SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = 'pglogical')") {
		skip.Because(t, skip.NoThirdParty, "pglogical")
	}
	s := postgrestest.Start(t, map[string]string{"shared_preload_libraries": "pglogical"})
	own, client := catalogtest.Sidecar(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, own, "SELECT quorate.open_fence('main', 1, 1)")
	postgrestest.Exec(t, client, "CREATE EXTENSION pglogical")
	subscribe := func() *pgconn.PgError {
		_, err := client.Exec(ctx(t), "SELECT pglogical.create_subscription('move', 'host=/nonexistent')")
		refusal, ok := errors.AsType[*pgconn.PgError](err)
		if !ok {
			t.Fatalf("a subscription without a node: %v", err)
		}
		return refusal
	}
	if refusal := subscribe(); refusal.Code != "0A000" || refusal.Hint != "To bring data in from another server, see docs/guides/moving-in.md." {
		t.Errorf("in a cluster: %v, %s", refusal, refusal.Hint)
	}
	if err := catalog.Uninstall(ctx(t), own, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	if refusal := subscribe(); refusal.Message != "local pglogical node not found" {
		t.Errorf("pglogical's own function should answer now: %v", refusal)
	}

	postgrestest.Exec(t, client, "SET session_replication_role = replica", // the row needs no nodes then
		"INSERT INTO pglogical.subscription (sub_id, sub_name, sub_origin, sub_target, sub_origin_if, sub_target_if, sub_enabled, sub_slot_name) VALUES (1, 'earlier', 1, 2, 1, 2, false, 's')")
	problems, err := preflight.Adoption(ctx(t), client)
	if !slices.ContainsFunc(problems, func(p preflight.Problem) bool { return p.Fatal && strings.HasSuffix(p.Text, ": earlier") }) {
		t.Errorf("a database that has a subscription may begin a cluster: %v, %v", problems, err)
	}
}
