package drivers

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
)

// Each driver has a session for each of its ways to send statements, and leaves it idle. All of them write
// after a planned transfer. One that the gateway took for busy would have held the transfer up, and been ended.
//
// The programs print a line when their sessions are idle, and go on when they have read one.
func TestIdleDrivers(t *testing.T) {
	postgrestest.SkipIfShort(t)
	programsOf(t) // installs those for Node.js
	c := cluster.Start(t, cluster.Options{Regions: 3})
	first := c.Leader()
	others := c.Others(first)
	c.Exec(first, "CREATE TABLE idled (way text)", "CREATE ROLE client LOGIN PASSWORD 'secret'", "GRANT ALL ON idled TO client")
	c.AwaitEqual()
	address := c.Region(others[0]).Addresses["gateway"]
	url := strings.TrimSuffix((&program{}).url(address, ""), "?")

	var goOn []func() error
	for _, args := range [][]string{
		{python(t), "idle.py", url},
		{"node", "../node/idle.mjs", url},
		{"java", "-cp", jdbc, "Idle.java", (&program{jdbc: true}).url(address, "")},
		{"psql", url, "-qAtX", "-v", "ON_ERROR_STOP=1", "-c", `\copy idled from program 'echo psql'`, "-c", `\! echo idle; read line`, "-c", "INSERT INTO idled VALUES ('psql')"},
	} {
		goOn = append(goOn, idle(t, args))
	}
	for name, way := range pgxWays(t.Context()) {
		conn, err := pgx.Connect(t.Context(), url)
		if err == nil {
			err = way(conn)
		}
		if err != nil {
			t.Fatalf("pgx, %s: %v", name, err)
		}
		defer conn.Close(context.Background())
		goOn = append(goOn, func() error {
			if _, err := conn.Exec(t.Context(), "INSERT INTO idled VALUES ($1)", name); err != nil {
				return fmt.Errorf("pgx, %s: %w", name, err)
			}
			return nil
		})
	}
	paxosctl(t, c, "leader", "transfer", "--to", others[1])
	for _, writes := range goOn {
		if err := writes(); err != nil {
			t.Error(err)
		}
	}
}

// idle starts a program, and returns when its sessions are idle.
func idle(t *testing.T, args []string) (goOn func() error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	var complaints strings.Builder
	cmd.Stderr = &complaints
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "idle\n" {
		t.Fatalf("%s says %q: %v\n%s", args[0], line, cmd.Wait(), complaints.String())
	}
	return func() error {
		_, _ = io.WriteString(in, "\n") // Wait tells if it has ended
		in.Close()
		if err := cmd.Wait(); err != nil {
			return fmt.Errorf("%s: %w\n%s", args[0], err, complaints.String())
		}
		return nil
	}
}

// pgxWays are those of database/sql too, which runs on pgx.
func pgxWays(ctx context.Context) map[string]func(*pgx.Conn) error {
	const insert = "INSERT INTO idled VALUES ($1)"
	ways := map[string]func(*pgx.Conn) error{
		"batch": func(conn *pgx.Conn) error {
			b := &pgx.Batch{}
			b.Queue(insert, "a")
			b.Queue("SELECT 1")
			return conn.SendBatch(ctx, b).Close()
		},
		"copy": func(conn *pgx.Conn) error {
			_, err := conn.CopyFrom(ctx, pgx.Identifier{"idled"}, []string{"way"}, pgx.CopyFromRows([][]any{{"copy"}}))
			return err
		},
		"prepared without a name": func(conn *pgx.Conn) error {
			_, err := conn.PgConn().Prepare(ctx, "", insert, nil)
			return err
		},
	}
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeDescribeExec, pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol} {
		ways[mode.String()] = func(conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, insert, mode, "a")
			return err
		}
	}
	return ways
}
