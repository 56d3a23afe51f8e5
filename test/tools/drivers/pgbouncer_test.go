package drivers

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

// TestPgBouncer has PgBouncer stand before the gateway, with the settings of
// docs/guides/connecting.md. Its clients see nothing of a planned transfer in either mode.
func TestPgBouncer(t *testing.T) {
	postgrestest.SkipIfShort(t)
	program, err := exec.LookPath("pgbouncer")
	if err != nil {
		t.Fatalf("%v: %s", err, setUp)
	}
	page, err := os.ReadFile("../../../docs/guides/connecting.md")
	if err != nil {
		t.Fatal(err)
	}
	_, settings, _ := strings.Cut(string(page), "```ini\n")
	settings, _, found := strings.Cut(settings, "```\n")
	if !found {
		t.Fatal("docs/guides/connecting.md has no settings for PgBouncer")
	}
	c := cluster.Start(t, cluster.Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE TABLE pooled (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY)", "CREATE ROLE app LOGIN PASSWORD 'secret'", "GRANT ALL ON pooled TO app")
	host, gateway, err := net.SplitHostPort(c.Region(c.Names[2]).Addresses["gateway"])
	if err != nil {
		t.Fatal(err)
	}
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			dir, err := os.MkdirTemp("/tmp", "quorate-pgbouncer-") // which user postgres can enter
			if err != nil {
				t.Fatal(err)
			}
			defer os.RemoveAll(dir)
			port, err := ports.Free()
			if err != nil {
				t.Fatal(err)
			}
			file, users := filepath.Join(dir, "pgbouncer.ini"), filepath.Join(dir, "users.txt")
			text := strings.NewReplacer("127.0.0.1 port=7464 dbname=shop", host+" port="+gateway+" dbname=app", "/etc/pgbouncer/userlist.txt", users,
				"pool_mode = transaction", "pool_mode = "+mode).Replace(settings)
			text += fmt.Sprintf("listen_addr = 127.0.0.1\nlisten_port = %d\nunix_socket_dir =\n", port)
			for name, content := range map[string]string{file: text, users: `"app" "secret"` + "\n"} {
				if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			if err := os.Chmod(dir, 0o755); err != nil {
				t.Fatal(err)
			}
			args := []string{file}
			if os.Geteuid() == 0 { // which it refuses to run as
				args = []string{"-u", "postgres", file}
			}
			pool := exec.Command(program, args...)
			var said strings.Builder
			pool.Stderr = &said
			if err := pool.Start(); err != nil {
				t.Fatal(err)
			}
			defer func() {
				_ = pool.Process.Kill()
				_ = pool.Wait()
				if t.Failed() {
					t.Logf("PgBouncer says:\n%s", said.String())
				}
			}()
			url := fmt.Sprintf("postgres://app:secret@127.0.0.1:%d/shop", port)
			eventually.NoError(t, time.Minute, "PgBouncer answers", func(ctx context.Context) error {
				return exec.CommandContext(ctx, "psql", url, "-Xc", "SELECT 1").Run()
			})
			script := filepath.Join(dir, "script.sql")
			if err := os.WriteFile(script, []byte("BEGIN;\nINSERT INTO pooled DEFAULT VALUES;\nSELECT count(*) FROM (SELECT FROM pooled LIMIT 10) p;\nCOMMIT;\n"), 0o644); err != nil {
				t.Fatal(err)
			}
			load := exec.CommandContext(t.Context(), "pgbench", "--no-vacuum", "--client=8", "--time=10", "--rate=50", "--file="+script, url)
			var out strings.Builder
			load.Stdout, load.Stderr = &out, &out
			watcher := c.Connect(c.Leader())
			rows := func() (n int) {
				if err := watcher.QueryRow(t.Context(), "SELECT count(*) FROM pooled").Scan(&n); err != nil {
					t.Fatal(err)
				}
				return n
			}
			before := rows()
			if err := load.Start(); err != nil {
				t.Fatal(err)
			}
			eventually.True(t, time.Minute, "the load has begun", func() bool { return rows() >= before+100 })
			from := c.Leader()
			to := c.Names[0]
			if from == to {
				to = c.Names[1]
			}
			if out, err := exec.Command(filepath.Join(cluster.Binaries(t), "paxosctl"), "leader", "transfer", "--to", to, "--dir", c.Dir).CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
			if err := load.Wait(); err != nil || !strings.Contains(out.String(), "number of failed transactions: 0 ") {
				t.Errorf("%v\n%s", err, out.String())
			}
		})
	}
}
