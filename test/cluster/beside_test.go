package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// TestBeginsBesideClients makes a cluster with a database that clients write to. One
// transaction stays open: until it ends, the others go on, and HEALTH names its session.
func TestBeginsBesideClients(t *testing.T) {
	t.Parallel() // it mostly waits
	s := newSite(t, "demo", "r1", newServer(t, nil))
	s.run("CREATE TABLE t (id int PRIMARY KEY)", "CREATE TABLE other (id int)")
	connect := func() *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), s.server.DSN("app"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		return conn
	}
	long, client := connect(), connect()
	for _, sql := range []string{"BEGIN", "INSERT INTO other VALUES (1)"} {
		if _, err := long.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	s.start()
	s.awaitComplaint("can begin with this database when session", "idle in transaction")
	for id := 1; id <= 5; id++ {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		_, err := client.Exec(ctx, "INSERT INTO t VALUES ($1)", id)
		cancel()
		if err != nil {
			t.Fatalf("a write beside the open transaction: %v", err)
		}
		time.Sleep(500 * time.Millisecond) // attempts are further apart than that
	}
	if _, err := long.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	s.awaitWritable()
	s.run("INSERT INTO t VALUES (6)")
	s.rows(1, 2, 3, 4, 5, 6)
}
