package pools

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"quorate/deploy/sandbox/ports"
	"quorate/test/child"
	"quorate/test/eventually"
)

// kind is a driver or a pool.
type kind struct {
	name    string
	tenants int // tenants is how many take turns in a session. A single one is set when the session begins.
	start   func(t *testing.T, c *client, at url.URL) program
}

// program carries out a command, and returns the answer. See doc.go.
type program func(command string) (answer string, err error)

const setUp = "install it with: deploy/setup.sh drivers"

// allKinds returns the kinds, after it has made sure that they are installed.
func allKinds(t *testing.T) []kind {
	python := findPython(t)
	classes := t.TempDir()
	classPath := classes
	for _, jar := range []string{"postgresql", "HikariCP", "slf4j-api", "slf4j-nop"} {
		classPath += ":/usr/share/java/" + jar + ".jar"
	}
	steps := [][]string{{"javac", "-cp", classPath, "-d", classes, "Pooled.java"}, {"pgbouncer", "--version"}}
	if _, err := os.Stat("../node/node_modules/pg"); err != nil {
		steps = append(steps, []string{"npm", "--prefix", "../node", "ci", "--ignore-scripts", "--no-audit", "--no-fund"})
	}
	for _, args := range steps {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v; %s\n%s", args[0], err, setUp, out)
		}
	}
	return []kind{
		{"asyncpg", 1000, process(python, "client.py", "asyncpg")},
		{"psycopg 3", 1, process(python, "client.py", "psycopg")},
		{"SQLAlchemy", 1000, process(python, "client.py", "sqlalchemy")},
		{"Django", 1, process(python, "client.py", "django")},
		{"HikariCP", 1, process("java", "-XX:TieredStopAtLevel=1", "-cp", classPath, "Pooled")},
		{"node-postgres", 1, process("node", "../node/pooled.mjs")},
		{"pgx", 1, startPgx},
		{"PgBouncer", 3, func(t *testing.T, c *client, at url.URL) program {
			return process(python, "client.py", "pgbouncer")(t, c, startPgBouncer(t, at))
		}},
	}
}

func findPython(t *testing.T) string {
	for _, name := range []string{"python3", "/usr/bin/python3"} {
		if exec.Command(name, "-c", "import asyncpg, django, psycopg, psycopg2, sqlalchemy").Run() == nil {
			return name
		}
	}
	t.Fatal("asyncpg, Django, psycopg or SQLAlchemy is missing: " + setUp)
	return ""
}

// run starts a process that is killed when the test ends.
func run(t *testing.T, cmd *exec.Cmd) {
	var complaints strings.Builder
	cmd.Stderr = &complaints
	ended, err := child.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		<-ended // The test's context has killed it.
		if text := complaints.String(); t.Failed() && cmd.ProcessState.Exited() {
			t.Logf("%s has ended:\n%s", cmd, text[max(0, len(text)-2000):])
		}
	})
}

// process returns the start of a program in another language.
func process(name string, args ...string) func(*testing.T, *client, url.URL) program {
	return func(t *testing.T, c *client, at url.URL) program {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Args = append(cmd.Args, at.String(), c.name(), c.style)
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		if err := errors.Join(inErr, outErr); err != nil {
			t.Fatal(err)
		}
		run(t, cmd)
		answers := bufio.NewReader(out)
		return func(command string) (string, error) {
			if _, err := fmt.Fprintln(in, command); err != nil {
				return "", err
			}
			answer, err := answers.ReadString('\n')
			return strings.TrimSpace(answer), err
		}
	}
}

func startPgx(t *testing.T, c *client, at url.URL) program {
	ctx := t.Context()
	config, err := pgxpool.ParseConfig(at.String())
	if err != nil {
		t.Fatal(err)
	}
	config.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "SET app.tenant = 't0'")
		return err
	}
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	do := func(command string) error {
		if sql, ok := strings.CutPrefix(command, "run "); ok {
			_, err := pool.Exec(ctx, sql)
			return err
		}
		const insert = "INSERT INTO written (client, n, part) VALUES ($1, $2, $3) RETURNING id"
		n, id := strings.Fields(command)[1], 0
		if c.style == statements {
			return pool.QueryRow(ctx, insert, c.name(), n, 1).Scan(&id)
		}
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if err := tx.QueryRow(ctx, insert, c.name(), n, 1).Scan(&id); err != nil {
				return err
			}
			return tx.QueryRow(ctx, insert, c.name(), n, 2).Scan(&id)
		})
	}
	return func(command string) (string, error) {
		err := do(command)
		if server, ok := errors.AsType[*pgconn.PgError](err); ok {
			return "error " + server.Code + " " + server.Message, nil
		} else if err != nil {
			return "error - " + err.Error(), ctx.Err()
		}
		return "ok", nil
	}
}

// startPgBouncer puts PgBouncer, in transaction mode, before a database. It returns the URL for its clients.
func startPgBouncer(t *testing.T, database url.URL) url.URL {
	dir, dirErr := os.MkdirTemp("/tmp", "quorate-pgbouncer-")
	port, portErr := ports.Free()
	if err := errors.Join(dirErr, portErr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	file, users := filepath.Join(dir, "pgbouncer.ini"), filepath.Join(dir, "users.txt")
	err := errors.Join(
		os.Chmod(dir, 0o755), // User postgres has to enter it.
		os.WriteFile(users, fmt.Appendf(nil, "%q %q\n", database.User.Username(), password), 0o644),
		os.WriteFile(file, fmt.Appendf(nil, `[databases]
app = host=127.0.0.1 port=%s
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = scram-sha-256
auth_file = %s
pool_mode = transaction
`, database.Port(), port, users), 0o644))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "pgbouncer", file)
	cmd.SysProcAttr = child.Unprivileged(t)
	run(t, cmd)
	database.Host = fmt.Sprint("127.0.0.1:", port)
	eventually.NoError(t, time.Minute, "PgBouncer listens", func(context.Context) error {
		conn, err := net.Dial("tcp", database.Host)
		if err == nil {
			conn.Close()
		}
		return err
	})
	return database
}
