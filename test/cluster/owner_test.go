package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/test/eventually"
)

// TestServerOfAnotherRegion gives a sidecar the address of another region's server: it must leave
// that as it is, also if its own database has to be replaced, or if it has lost its disk.
func TestServerOfAnotherRegion(t *testing.T) {
	t.Parallel() // it mostly waits
	a, b := leaderAndFollower(t)
	awaitSame(t, a, b)

	own, before := b.config["postgres"], databaseOf(t, a.server)
	b.kill()
	b.copies = 1
	identity := filepath.Join(b.dataDir(), "identity.json")
	text, err := os.ReadFile(identity)
	if err == nil {
		err = os.WriteFile(identity, []byte(strings.Replace(string(text), "{", `{"replace": "the test says so",`, 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.config["postgres"] = a.config["postgres"]
	b.start()
	b.awaitComplaint("belongs to region r1", "correct postgres.dsn")
	a.run("INSERT INTO t VALUES (2)")

	b.kill()
	rename := func(from, to string) {
		for _, dir := range []string{b.dataDir(), b.logDir()} {
			if err := os.Rename(dir+from, dir+to); err != nil {
				t.Fatal(err)
			}
		}
	}
	rename("", ".kept")
	b.start()
	b.awaitComplaint("belongs to region r1", "correct postgres.dsn")
	if now := databaseOf(t, a.server); now != before {
		t.Errorf("the database of region r1 is %s, was %s", now, before)
	}

	b.kill()
	b.config["postgres"] = own
	rename("", ".lost")
	rename(".kept", "")
	b.start()
	awaitSame(t, a, b)
	b.rows(1, 2)
}

// databaseOf describes what replacing or closing a server's database would change.
func databaseOf(t *testing.T, s *postgres.Server) (is string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), s.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	err = conn.QueryRow(t.Context(), `SELECT concat_ws(' ', oid, datallowconn, datconnlimit, ARRAY(SELECT slot_name FROM pg_replication_slots ORDER BY 1))
		FROM pg_database WHERE datname = 'app'`).Scan(&is)
	if err != nil {
		t.Fatal(err)
	}
	return is
}

// TestTwoRegionsWithOneServer makes a new cluster of two regions whose files name the same server.
func TestTwoRegionsWithOneServer(t *testing.T) {
	t.Parallel() // it mostly waits
	server := newServer(t, nil)
	a, b := newSite(t, "demo", "r1", server), newSite(t, "demo", "r2", server)
	together(a, b)
	a.start()
	b.start()
	eventually.NoError(t, time.Minute, "one takes writes and the other refuses the server", func(ctx context.Context) error {
		one, err := a.status(ctx)
		other, err2 := b.status(ctx)
		if err := errors.Join(err, err2); err != nil {
			return err
		}
		if one.Writable && strings.Contains(other.Health, "correct postgres.dsn") || other.Writable && strings.Contains(one.Health, "correct postgres.dsn") {
			return nil
		}
		return fmt.Errorf("they are %+v and %+v", one, other)
	})
}
