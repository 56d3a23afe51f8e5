package gateway

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// write replaces a file in the data directory of every server.
func (r *regions) write(t *testing.T, name string, lines ...string) {
	t.Helper()
	for _, server := range r.servers {
		path := filepath.Join(server.DataDir(), name)
		if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// reload returns when every server has read its files again.
func (r *regions) reload(t *testing.T) {
	t.Helper()
	for _, server := range r.servers {
		conn := postgrestest.Connect(t, server, "postgres")
		var before, now time.Time
		err := conn.QueryRow(t.Context(), "SELECT pg_conf_load_time() FROM pg_reload_conf()").Scan(&before)
		for now = before; err == nil && now.Equal(before); {
			err = conn.QueryRow(t.Context(), "SELECT pg_conf_load_time()").Scan(&now)
		}
		if err != nil {
			t.Fatal(err)
		}
		conn.Close(context.Background())
	}
}

// expectLogin fails the test unless a login is refused with a text. With the empty text it must succeed.
func expectLogin(t *testing.T, dsn, refusal string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err == nil {
		conn.Close(context.Background())
	}
	if (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
		t.Errorf("%s: got %v, want %q", dsn, err, refusal)
	}
}

// The sidecar of r2 uses the Unix socket, which admits the superuser without a password.
func TestSocketDoesNotUndoARejection(t *testing.T) {
	all := start(t)
	all.elect("r2")
	superuser := all.dsn("r1", "postgres:secret", "")
	expectLogin(t, superuser, "")
	expectLogin(t, all.dsn("r1", "j%F6rg:secret", ""), "the user name is not valid UTF-8 (SQLSTATE 28000)")

	all.write(t, "pg_hba.conf", "local all postgres trust", "host all postgres all reject", "host all all 127.0.0.1/32 scram-sha-256")
	all.reload(t)
	expectLogin(t, superuser, "rejects connection")
	expectLogin(t, all.dsn("r1", "client:secret", ""), "")
	expectLogin(t, superuser, "rejects connection")
}
