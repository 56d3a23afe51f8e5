package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/skip"
)

// Each look of the guard starts a server process in every local database. Rows that are written elsewhere are no reason for
// one. A table that has passed the guard is, and a minute without a look is too.
func TestGuardLooksOnlyWithAReason(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel() // it mostly waits
	r1, _ := leaderAndFollower(t, "shop")
	runOn(t, r1.server.DSN("postgres"), "ALTER SYSTEM SET autovacuum = off", "SELECT pg_reload_conf()") // ANALYZE changes a catalog
	awaitGuardOf(t, r1.server.DSN("shop"))
	conn, err := pgx.Connect(t.Context(), r1.server.DSN("app"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	id := 1
	// writeFor returns how many sessions the local database has had by the end.
	writeFor := func(d time.Duration) (sessions int) {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
			id++
			r1.run(fmt.Sprintf("INSERT INTO t VALUES (%d)", id))
		}
		if err := conn.QueryRow(t.Context(), "SELECT sessions FROM pg_stat_database WHERE datname = 'shop'").Scan(&sessions); err != nil {
			t.Fatal(err)
		}
		return sessions
	}
	before := writeFor(5 * time.Second)
	// One look may still be due to the setup. Looks every ten seconds would make six or seven.
	if looks := writeFor(65*time.Second) - before; looks < 1 || looks > 4 {
		t.Errorf("the guard has looked %d times in 65 s of inserts, want about once", looks)
	}
	runOn(t, r1.server.DSN("shop"), "EXPLAIN ANALYZE CREATE TABLE orders AS SELECT 1 AS id")
	made := time.Now()
	r1.await("tells of database shop", func(st standing) bool { return strings.Contains(st.Health, "closed to writes") })
	if took := time.Since(made); took > 30*time.Second {
		t.Errorf("the table was closed after %v, want the look that follows within ten seconds", took)
	}
}
