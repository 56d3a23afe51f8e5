package pgserver

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/test/eventually"
)

// If a sidecar is killed while it loads an image, everything that it leaves is removed
// later.
func TestWhatIsLeftOfASeeding(t *testing.T) {
	open, _, admin := doorOf(t, "seeded", "-1")
	db := open()
	db.cfg.SeedDir = filepath.Join(t.TempDir(), "seeding")
	if err := os.Mkdir(db.cfg.SeedDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(db.cfg.SeedDir, "schema.dump"), []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, admin, "CREATE DATABASE seeded_quorate_seed")
	if err := db.Tidy(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(db.cfg.SeedDir); !os.IsNotExist(err) {
		t.Errorf("the half loaded schema: %v, want it gone", err)
	}
	var databases int
	if err := admin.QueryRow(t.Context(), "SELECT count(*) FROM pg_database WHERE datname LIKE 'seeded%'").Scan(&databases); err != nil || databases != 1 {
		t.Errorf("%d databases, %v; want the one that stays", databases, err)
	}
}

// TestSwapSignalsASessionOnce replaces a database while one of its sessions takes its time to
// go: a second signal may leave it hanging for ever.
func TestSwapSignalsASessionOnce(t *testing.T) {
	open, _, admin := doorOf(t, "swapped", "-1")
	db := open()
	postgrestest.Exec(t, admin, "CREATE DATABASE swapped_quorate_seed", "COPY (SELECT WHERE false) TO PROGRAM 'mkfifo swapped'")
	slow := postgrestest.Connect(t, servers.Server(t), "swapped")
	pid := slow.PgConn().PID()
	ended := make(chan error, 1)
	go func() { // PostgreSQL opens a file without a look at its signals
		_, err := slow.Exec(context.Background(), "SELECT pg_read_binary_file('swapped')")
		ended <- err
	}()
	for reads := false; !reads; time.Sleep(100 * time.Millisecond) {
		if err := admin.QueryRow(t.Context(), "SELECT query LIKE '%swapped%' FROM pg_stat_activity WHERE pid = $1", pid).Scan(&reads); err != nil {
			t.Fatal(err)
		}
	}
	eventually.True(t, time.Minute, "the session sleeps in open", func() bool {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return strings.Contains(string(stat), ") S ")
	})
	before := postgrestest.Wakeups(t, pid)
	swapped := make(chan error, 1)
	go func() { swapped <- db.Swap(t.Context()) }()
	eventually.True(t, time.Minute, "the first signal", func() bool { return postgrestest.Wakeups(t, pid) > before })
	time.Sleep(6 * time.Second) // after 5 s PostgreSQL gives up renaming a database that is in use
	if n := postgrestest.Wakeups(t, pid) - before; n != 1 {
		t.Errorf("the session was woken %d times, want 1", n)
	}
	postgrestest.Exec(t, admin, "COPY (SELECT WHERE false) TO PROGRAM 'timeout 60 tee swapped'")
	if err := <-swapped; err != nil {
		t.Error(err)
	}
	if err := <-ended; err == nil {
		t.Error("the session went on")
	}
}

// TestSwapNamesLostSlots: a subscriber of the old database only sees that its slot is gone.
func TestSwapNamesLostSlots(t *testing.T) {
	open, _, admin := doorOf(t, "subscribed", "-1")
	db := open()
	var log bytes.Buffer
	db.log = slog.New(slog.NewTextHandler(&log, nil))
	publisher := postgrestest.Connect(t, servers.Server(t), "subscribed")
	postgrestest.Exec(t, publisher, "SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')", "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput')")
	postgrestest.Exec(t, admin, "CREATE DATABASE subscribed_quorate_seed")
	if err := db.Swap(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(log.String(), "replication_slots=[debezium]") {
		t.Errorf("the log says %q", log.String())
	}
	postgrestest.Exec(t, admin, "SELECT pg_drop_replication_slot('debezium')")
}

// TestRenewSlot: where no other region has a database, a lost replication slot must not cost the
// only one.
func TestRenewSlot(t *testing.T) {
	open, client, admin := doorOf(t, "renewed", "-1")
	db := open()
	conn, err := db.Connect(t.Context(), purpose.SetUp)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	st := State{Incarnation: NewIncarnation()}
	if err := db.SetUp(t.Context(), conn, 1, "r1", st.Incarnation, 0, 1, SetUpPatience); err != nil {
		t.Fatal(err)
	}
	if why, err := db.RenewSlot(t.Context(), conn, st); why != nil || err != nil {
		t.Errorf("a slot that is there: %v, %v", why, err)
	}
	if in, err := getsIn(t, client); !in {
		t.Errorf("clients are shut out without a reason: %v", err)
	}
	postgrestest.Exec(t, admin, "SELECT pg_drop_replication_slot('"+InstanceName(st.Incarnation)+"')")
	if why, err := db.RenewSlot(t.Context(), conn, st); why == nil || err != nil {
		t.Errorf("a lost slot: %v, %v", why, err)
	}
	if _, err := db.RequireSlot(t.Context(), conn, st); err != nil {
		t.Error(err)
	}
	if err := db.DropOwnSlots(t.Context()); err != nil {
		t.Error(err)
	}
}
