package frameworks

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
)

// program is a framework at work.
type program struct {
	name    string
	command []string
	want    string // the values that it prints

	in  io.Writer
	out *bufio.Reader
}

// python returns an interpreter that has the frameworks.
func python(t *testing.T) string {
	t.Helper()
	for _, name := range []string{"python3", "/usr/bin/python3"} {
		if exec.Command(name, "-c", "import psycopg2, django, sqlalchemy").Run() == nil {
			return name
		}
	}
	t.Fatal("psycopg2, Django or SQLAlchemy is missing: install it with deploy/setup.sh drivers")
	return ""
}

func programs(t *testing.T) []*program {
	t.Helper()
	if _, err := os.Stat("node_modules/postgres"); err != nil {
		if out, err := exec.Command("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund").CombinedOutput(); err != nil {
			t.Fatalf("npm ci: %v\n%s", err, out)
		}
	}
	python := python(t)
	return []*program{
		{name: "Django", command: []string{python, "shop.py", "django"}, want: "{'colour': 'red'} ['a', 'b'] glad"},
		{name: "SQLAlchemy", command: []string{python, "shop.py", "sqlalchemy"}, want: "{'colour': 'red'}"},
		{name: "ActiveRecord", command: []string{"ruby", "shop.rb"}, want: `[["colour", "red"]] ["a", "b"] ["sad", "glad"]`},
		{name: "JDBC", command: []string{"java", "-cp", "/usr/share/java/postgresql.jar", "Shop.java"}, want: "{colour=red} [sad, glad] mood[]"},
		{name: "postgres.js", command: []string{"node", "shop.mjs"}, want: `[["sad","glad"],["a","b"]]`},
	}
}

// start runs the program against a gateway until the test ends.
func (p *program) start(t *testing.T, gateway string) {
	t.Helper()
	host, port, err := net.SplitHostPort(gateway)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute) // beyond the cleanup below
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, p.command[0], append(p.command[1:], host, port)...)
	cmd.Stderr = t.Output()
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatalf("%s: %v: install it with deploy/setup.sh drivers", p.name, err)
	}
	t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("%s: %v", p.name, err)
		}
	})
	p.in, p.out = in, bufio.NewReader(out)
}

func (p *program) answer(t *testing.T) string {
	t.Helper()
	line, err := p.out.ReadString('\n')
	if err != nil {
		t.Fatalf("%s: %v", p.name, err)
	}
	return strings.TrimSpace(line)
}

// useScratchDatabases has frameworks create their test databases through a gateway, and write there.
func useScratchDatabases(t *testing.T, gateway string) {
	t.Helper()
	host, port, err := net.SplitHostPort(gateway)
	if err != nil {
		t.Fatal(err)
	}
	for want, command := range map[string][]string{"rows in test_app 1": {python(t), "scratch.py"}, "rows in shop_test 1": {"ruby", "scratch.rb"}} {
		out, err := exec.CommandContext(t.Context(), command[0], command[1], host, port, "app").CombinedOutput()
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: %v, want %q in:\n%s", command[1], err, want, out)
		}
	}
}

// Frameworks keep their sessions at a transfer. After a failover they go on, in the same session or
// in a new one, and the OIDs that they looked up at first still serve.
func TestFrameworks(t *testing.T) {
	postgrestest.SkipIfShort(t)
	all := programs(t)
	c := cluster.Start(t, cluster.Options{Regions: 3})
	first := c.Leader()
	second, third := c.Others(first)[0], c.Others(first)[1]
	// Temporary objects move the OID counter of one server alone.
	c.Exec(first, "CREATE TYPE pg_temp.here AS ENUM ('takes', 'numbers')")
	c.Exec(second, "SET default_transaction_read_only = off", "CREATE TYPE pg_temp.there AS ENUM ('takes')")
	c.Exec(first, "CREATE EXTENSION hstore", "CREATE EXTENSION citext", "CREATE TYPE mood AS ENUM ('sad', 'glad')",
		"CREATE TABLE item (id int PRIMARY KEY, details hstore, names citext[], mood mood, moods mood[])", "INSERT INTO item VALUES (1, '', '{a,b}', 'glad', '{}')",
		"CREATE ROLE client LOGIN CREATEDB PASSWORD 'secret'", "GRANT ALL ON item TO client")
	c.AwaitEqual()
	useScratchDatabases(t, c.Region(third).Addresses["gateway"])
	for _, p := range all {
		p.start(t, c.Region(third).Addresses["gateway"])
	}
	inFirstSession := func(when string) {
		for _, p := range all {
			if got, want := p.answer(t), p.want+" in the first session"; got != want {
				t.Errorf("%s %s: got %q, want %q", p.name, when, got, want)
			}
		}
	}
	inFirstSession("at first")

	if out, err := exec.Command(filepath.Join(cluster.Binaries(t), "paxosctl"), "leader", "transfer", "--to", second, "--dir", c.Dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, p := range all {
		fmt.Fprintln(p.in)
	}
	inFirstSession("after a transfer")

	c.KillNow(second, sandbox.Both)
	c.Leader(first, third)
	for _, p := range all {
		c.Eventually(time.Minute, p.name+" after the failover", func(context.Context) error {
			fmt.Fprintln(p.in)
			got := p.answer(t)
			if strings.HasPrefix(got, "error") {
				return errors.New(got)
			}
			if !strings.HasPrefix(got, p.want+" in") {
				t.Errorf("%s after a failover: got %q, want %q", p.name, got, p.want)
			}
			return nil
		})
	}
	c.StartAgain(second)
	c.AwaitEqual()
}
