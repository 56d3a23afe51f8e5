package catalog_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/awkward"
)

var removeTables = flag.Int("remove.tables", 600, "how many tables TestUninstallBesideClients has")

const remnants = `SELECT (SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'quorate%') + (SELECT count(*) FROM pg_namespace WHERE nspname LIKE '%quorate%')
	+ (SELECT count(*) FROM pg_class WHERE relreplident = 'f')
	+ (SELECT count(*) FROM pg_depend d WHERE d.classid = 'pg_trigger'::regclass AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.oid = d.objid))`

// TestUninstallBesideClients: Uninstall ends while a report holds its lock, and a client that tolerates
// no wait for a lock reads and writes throughout.
func TestUninstallBesideClients(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, report, client := sidecar(t, s), postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE TABLE history (id int)", "CREATE TABLE busy (id int)", "SET synchronous_commit = off",
		fmt.Sprintf("DO $$ BEGIN FOR i IN 1..%d LOOP EXECUTE format('CREATE TABLE t%%s (id int)', i); COMMIT; END LOOP; END $$", *removeTables))
	awkward.Load(t, client, awkward.Few)
	if _, err := catalog.Approach(t.Context(), own); err != nil {
		t.Fatal(err)
	}
	if err := catalog.Install(t.Context(), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	open(t, own, 1)
	postgrestest.Exec(t, report, "BEGIN", "TABLE history")
	ended := make(chan error, 1)
	go func() { ended <- catalog.Uninstall(t.Context(), own, catalog.UninstallOptions{}) }()
	for len(ended) == 0 {
		postgrestest.Exec(t, client, "BEGIN", "LOCK history, busy IN ROW EXCLUSIVE MODE NOWAIT", "TABLE history",
			"INSERT INTO busy VALUES (1)", "UPDATE busy SET id = 2", "DELETE FROM busy", "COMMIT", "SELECT pg_sleep(0.002)")
	}
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, report, "INSERT INTO history VALUES (1)", "COMMIT", awkward.Upkeep)
	if n := query[int](t, client, remnants); n != 0 {
		t.Errorf("%d objects are left", n)
	}
}

// TestUninstallInterrupted: a follower whose Uninstall waits for a schema change takes writes already, and
// a second call finishes the work.
func TestUninstallInterrupted(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	holder, client := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE TABLE held (id int)", "CREATE TABLE free (id int)")
	closed(t, own, 2)
	refused(t, client, "25006", "INSERT INTO held VALUES (1)")
	postgrestest.Exec(t, holder, "BEGIN", "LOCK held IN SHARE UPDATE EXCLUSIVE MODE")
	interrupted, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	ended := make(chan error, 1)
	go func() { ended <- catalog.Uninstall(interrupted, own, catalog.UninstallOptions{}) }()
	for len(ended) == 0 && query[bool](t, client, "SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'free'::regclass)") {
		time.Sleep(10 * time.Millisecond)
	}
	interrupt()
	if err := <-ended; !errors.Is(err, catalog.ErrRemnants) {
		t.Fatalf("Uninstall has returned %v", err)
	}
	postgrestest.Exec(t, client, "INSERT INTO held VALUES (1)", "UPDATE held SET id = 2", "TRUNCATE free", "CREATE TABLE later ()", "SELECT lo_create(0)")
	if got := query[int](t, client, "SELECT id FROM held"); got != 2 {
		t.Errorf("the row has %d, want 2", got)
	}
	postgrestest.Exec(t, holder, "COMMIT")
	if err := catalog.Uninstall(ctx(t), sidecar(t, s), catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	if n := query[int](t, client, remnants); n != 0 {
		t.Errorf("%d objects are left", n)
	}
}
