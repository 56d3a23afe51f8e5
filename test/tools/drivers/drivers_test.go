package drivers

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

// run runs a program: to write rows until it is told to stop, or, if doubt, until an error
// names a transaction whose outcome is not known.
type run func(ctx context.Context, url string, doubt bool, out io.Writer) error

// program is one of the drivers at work.
type program struct {
	name string
	run  run
	jdbc bool // its URL has another form

	mu          sync.Mutex
	rows, tries int // as it reported last
	ended       error
}

func (p *program) reported() (rows, tries int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rows, p.tries
}

// command returns what runs a program in another language.
func command(dir string, args ...string) run {
	return func(ctx context.Context, url string, doubt bool, out io.Writer) error {
		cmd := exec.CommandContext(ctx, args[0], append(args[1:], url)...)
		if doubt {
			cmd.Args = append(cmd.Args, "doubt")
		}
		var complaints strings.Builder
		cmd.Dir, cmd.Stdout, cmd.Stderr = dir, out, &complaints
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%w\n%s", err, complaints.String())
		}
		return nil
	}
}

// inGo is a program in this process.
func inGo(drive, doubts func(context.Context, string, io.Writer) error) run {
	return func(ctx context.Context, url string, doubt bool, out io.Writer) error {
		if doubt {
			return doubts(ctx, url, out)
		}
		return drive(ctx, url, out)
	}
}

const setUp = "install it with: deploy/setup.sh drivers"

// python returns an interpreter that has the drivers.
func python(t *testing.T) string {
	t.Helper()
	for _, name := range []string{"python3", "/usr/bin/python3"} {
		if exec.Command(name, "-c", "import psycopg, psycopg2, asyncpg").Run() == nil {
			return name
		}
	}
	t.Fatal("psycopg, psycopg2 or asyncpg is missing: " + setUp)
	return ""
}

const jdbc = "/usr/share/java/postgresql.jar"

// programsOf returns a program for each driver, and for Sequelize, which is on top of one.
func programsOf(t *testing.T) []*program {
	t.Helper()
	if _, err := os.Stat(jdbc); err != nil {
		t.Fatalf("%v: %s", err, setUp)
	}
	node, err := filepath.Abs("../node")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(node, "node_modules", "sequelize")); err != nil {
		install := exec.Command("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
		install.Dir = node
		if out, err := install.CombinedOutput(); err != nil {
			t.Fatalf("npm ci: %v\n%s", err, out)
		}
	}
	return programsIn(t, "", node)
}

// programsIn returns the programs whose sources are in two directories: node has those for Node.js, and dir the others.
func programsIn(t *testing.T, dir, node string) []*program {
	t.Helper()
	return []*program{
		{name: "psql", run: command(dir, "sh", "psql.sh")},
		{name: "pgx", run: inGo(driveWithPgx, doubtWithPgx)},
		{name: "database/sql", run: inGo(driveWithSQL, doubtWithSQL)},
		{name: "psycopg", run: command(dir, python(t), "driver.py")},
		{name: "jdbc", run: command(dir, "java", "-cp", jdbc, "Jdbc.java"), jdbc: true},
		{name: "node-postgres", run: command(node, "node", "driver.mjs")},
		{name: "Sequelize", run: command(node, "node", "sequelize.mjs")},
	}
}

// url returns what the program connects to: a gateway.
func (p *program) url(address, options string) string {
	if options != "" {
		options = "options=" + strings.ReplaceAll(url.QueryEscape(options), "+", "%20") // libpq takes a plus for one
	}
	if p.jdbc {
		return "jdbc:postgresql://" + address + "/app?user=client&password=secret&" + options
	}
	return "postgres://client:secret@" + address + "/app?" + options
}

// drive has programs write rows until they are told to stop. goOn waits until each has
// written more.
func drive(ctx context.Context, t *testing.T, programs []*program, address, options string) (goOn func(when string), running *sync.WaitGroup) {
	running = &sync.WaitGroup{}
	for _, p := range programs {
		report, out := io.Pipe()
		running.Go(func() {
			err := p.run(ctx, p.url(address, options), false, out)
			out.Close()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.ended = err
		})
		running.Go(func() {
			for lines := bufio.NewScanner(report); lines.Scan(); {
				p.mu.Lock()
				_, err := fmt.Sscan(lines.Text(), &p.rows, &p.tries)
				p.mu.Unlock()
				if err != nil {
					t.Errorf("%s says %q", p.name, lines.Text())
				}
			}
		})
	}
	return func(when string) {
		t.Helper()
		for _, p := range programs {
			before, _ := p.reported()
			eventually.NoError(t, 2*time.Minute, p.name+" writes "+when, func(context.Context) error {
				p.mu.Lock()
				defer p.mu.Unlock()
				if p.rows < before+5 {
					return fmt.Errorf("%d rows, %d tries: %v", p.rows, p.tries, p.ended)
				}
				return nil
			})
		}
	}, running
}

// transfer hands leadership over, after which no program may have tried a transaction again.
func transfer(t *testing.T, c *cluster.Cluster, goOn func(when string), programs []*program, args ...string) {
	t.Helper()
	paxosctl(t, c, append([]string{"leader", "transfer"}, args...)...)
	goOn("after a planned transfer")
	for _, p := range programs {
		if rows, tries := p.reported(); tries != rows {
			t.Errorf("%s tried %d transactions for %d rows, although nothing had failed", p.name, tries, rows)
		}
	}
}

func paxosctl(t *testing.T, c *cluster.Cluster, args ...string) {
	t.Helper()
	if out, err := exec.Command(filepath.Join(cluster.Binaries(t), "paxosctl"), append(args, "--dir", c.Dir)...).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// TestDrivers connects each driver to the gateway beside it. A planned transfer makes none
// of them try a transaction again. After the leader was killed they go on, and every row
// is there once.
func TestDrivers(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Run("sessions_are_kept", func(t *testing.T) { driveThroughFailover(t, programsOf(t), nil) })
	t.Run("sessions_always_stay", func(t *testing.T) {
		driveThroughFailover(t, programsOf(t), map[string]string{"gateway.keep_sessions": "always"})
	})
	t.Run("sessions_end", func(t *testing.T) { driveThroughFailover(t, earlierPrograms(t), cluster.SessionsEnd()) })
}

// earlierPrograms returns the programs as the manual of an earlier release had them, which did not repeat 40001.
func earlierPrograms(t *testing.T) []*program {
	t.Helper()
	programsOf(t) // installs those for Node.js
	forget := strings.NewReplacer("40001", "never")
	current := again
	again = regexp.MustCompile(forget.Replace(again.String()))
	t.Cleanup(func() { again = current })
	dir := t.TempDir()
	for _, file := range []string{"psql.sh", "driver.py", "Jdbc.java", "../node/driver.mjs", "../node/sequelize.mjs"} {
		text, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, filepath.Base(file)), []byte(forget.Replace(string(text))), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	modules, err := filepath.Abs("../node/node_modules")
	if err == nil {
		err = os.Symlink(modules, filepath.Join(dir, "node_modules"))
	}
	if err != nil {
		t.Fatal(err)
	}
	return programsIn(t, dir, dir)
}

func driveThroughFailover(t *testing.T, programs []*program, settings map[string]string) {
	c := cluster.Start(t, cluster.Options{Regions: 3, Settings: settings})
	first := c.Leader()
	c.Exec(first, "CREATE TABLE driven (driver text, id int, PRIMARY KEY (driver, id))", "CREATE TABLE stop (id int PRIMARY KEY)",
		"CREATE ROLE client LOGIN PASSWORD 'secret'", "GRANT SELECT, INSERT ON driven, stop TO client")
	c.AwaitEqual()
	beside := c.Names[2] // neither the first leader nor the second
	if first == beside {
		t.Fatalf("%s leads", first)
	}
	address := c.Region(beside).Addresses["gateway"]

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	goOn, running := drive(ctx, t, programs, address, "")
	goOn("at first")
	second := c.Names[1]
	transfer(t, c, goOn, programs, "--to", second)
	c.KillNow(second, "")
	goOn("after the leader was killed")
	c.Exec(c.Leader(first, beside), "INSERT INTO stop VALUES (1)")
	running.Wait()
	conn := c.Connect(beside)
	c.StartAgain(second)
	c.AwaitEqual()
	for _, p := range programs {
		var rows, highest int
		if err := conn.QueryRow(ctx, "SELECT count(*), max(id) FROM driven WHERE driver = $1", p.name).Scan(&rows, &highest); err != nil {
			t.Fatal(err)
		}
		if p.ended != nil || rows != p.rows || highest != p.rows {
			t.Errorf("%s wrote %d rows, and %d up to %d are there: %v", p.name, p.rows, rows, highest, p.ended)
		}
		t.Logf("%s: %d rows, %d tries", p.name, p.rows, p.tries)
	}
}

// TestDriversInShard has each driver write in a shard that another region leads than main, and
// finds it by the options of its URL. A transfer of the shard makes none try again.
func TestDriversInShard(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3})
	main := c.Leader()
	others := c.Others(main)
	c.Exec(main, "CREATE SCHEMA eu", "CREATE TABLE eu.driven (driver text, id int, PRIMARY KEY (driver, id))", "CREATE TABLE eu.stop (id int PRIMARY KEY)",
		"CREATE ROLE client LOGIN PASSWORD 'secret'", "GRANT USAGE ON SCHEMA eu TO client", "GRANT SELECT, INSERT, DELETE ON eu.driven, eu.stop TO client")
	paxosctl(t, c, "shard", "create", "eu", "--schema", "eu", "--leader", others[0])
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	address := c.Region(main).Addresses["gateway"]
	for i, options := range []string{"-csearch_path=eu", "-cquorate.shard=eu -csearch_path=public,eu"} {
		programs, to := programsOf(t), others[1-i]
		goOn, running := drive(ctx, t, programs, address, options)
		goOn("with " + options)
		transfer(t, c, goOn, programs, "--shard", "eu", "--to", to)
		// The shard returns to its preferred leader by itself.
		conn, err := pgx.Connect(ctx, programs[0].url(address, options))
		if err != nil {
			t.Fatal(err)
		}
		exec := func(sql string) {
			if _, err := conn.Exec(ctx, sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
		exec("INSERT INTO eu.stop VALUES (1)")
		running.Wait()
		for _, p := range programs {
			var rows int
			if err := conn.QueryRow(ctx, "SELECT count(*) FROM eu.driven WHERE driver = $1", p.name).Scan(&rows); err != nil || p.ended != nil || rows != p.rows {
				t.Errorf("%s with %s: %d rows of %d: %v, %v", p.name, options, rows, p.rows, p.ended, err)
			}
		}
		exec("DELETE FROM eu.driven")
		exec("DELETE FROM eu.stop")
		conn.Close(ctx)
	}
	c.AwaitEqual()
}

// TestDoubt kills the leader while each driver waits in COMMIT, because no other voter
// answers. The gateway keeps no sessions. Each driver reads from the error which transaction
// that was, and its outcome is what the rows say.
func TestDoubt(t *testing.T) {
	postgrestest.SkipIfShort(t)
	programs := programsOf(t)
	c := cluster.Start(t, cluster.Options{Regions: 4, Learners: []string{"r4"}, Settings: cluster.SessionsEnd()})
	beside := "r4"
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE doubted (driver text, id int, PRIMARY KEY (driver, id))", "CREATE ROLE client LOGIN PASSWORD 'secret'", "GRANT SELECT, INSERT ON doubted TO client")
	c.AwaitEqual()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	address := c.Region(beside).Addresses["gateway"]
	reports := make(map[string]*strings.Builder)
	var running sync.WaitGroup
	for _, p := range programs {
		out := &strings.Builder{}
		reports[p.name] = out
		running.Go(func() { p.ended = p.run(ctx, p.url(address, ""), true, out) })
	}
	conn := c.Connect(leader)
	c.Eventually(time.Minute, "all drivers write", func(ctx context.Context) error {
		var n int
		if err := conn.QueryRow(ctx, "SELECT count(DISTINCT driver) FROM doubted").Scan(&n); err != nil || n < len(programs) {
			return fmt.Errorf("%d do: %w", n, err)
		}
		return nil
	})
	var others []string
	for _, region := range c.Names {
		if region != leader && region != beside {
			others = append(others, region)
			c.Do("pause "+region, func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
		}
	}
	c.Eventually(time.Minute, "all drivers wait in COMMIT", func(ctx context.Context) error {
		return conn.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE usename = 'client' AND wait_event = 'SyncRep' HAVING count(*) >= $1", len(programs)).Scan()
	})
	c.KillNow(leader, sandbox.Both)
	for _, region := range others {
		c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}
	running.Wait()
	c.StartAgain(leader)
	c.AwaitEqual()
	conn = c.Connect(c.Leader())
	for _, p := range programs {
		var row int
		var id, outcome string
		var there bool
		if _, err := fmt.Sscan(reports[p.name].String(), &row, &id); p.ended != nil || err != nil {
			t.Errorf("%s says %q: %v", p.name, reports[p.name], p.ended)
			continue
		}
		if err := conn.QueryRow(t.Context(), "SELECT quorate.outcome($1), EXISTS (SELECT FROM doubted WHERE driver = $2 AND id = $3)", id, p.name, row).Scan(&outcome, &there); err != nil {
			t.Fatal(err)
		}
		if want := map[bool]string{true: "committed", false: "never"}[there]; outcome != want {
			t.Errorf("%s: the outcome of row %d, %s, is %s, want %s", p.name, row, id, outcome, want)
		}
		t.Logf("%s: row %d, %s: %s", p.name, row, id, outcome)
	}
}

// What docs/guides/connecting.md and examples/retry recommend is what ran here.
func TestDocumentation(t *testing.T) {
	const guide, examples = "docs/guides/connecting.md", "examples/retry/"
	for file, copies := range map[string][]string{
		"pgx.go":                {guide, examples + "retry.go"},
		"driver.py":             {guide},
		"Jdbc.java":             {guide},
		"../node/driver.mjs":    {guide},
		"psql.sh":               {examples + "retry.sh"},
		"sql.go":                {examples + "retry.go"},
		"../node/sequelize.mjs": {examples + "sequelize.mjs"},
		"kept.go":               {examples + "retry.go"},
		"kept.py":               {examples + "repeat.py"},
		"Kept.java":             {examples + "Repeat.java"},
		"../node/kept.mjs":      {examples + "repeat.mjs"},
	} {
		helper, indent := helperOf(t, file)
		for _, name := range copies {
			published, err := os.ReadFile("../../../" + name)
			if err != nil {
				t.Fatal(err)
			}
			want := helper
			if name == guide { // The guide shows a method without its class.
				want = strings.ReplaceAll(helper, "\n"+indent, "\n")
			}
			if !strings.Contains(string(published), want) {
				t.Errorf("%s does not have the helper of %s:%s", name, file, want)
			}
		}
	}
}

// helperOf returns the lines of a program between "retry" and "end", with a newline before and after them, and their indentation.
func helperOf(t *testing.T, file string) (helper, indent string) {
	t.Helper()
	source, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	found := regexp.MustCompile(`(?ms)^([ \t]*)(?://|#) retry(\n.+?\n)\s*(?://|#) end$`).FindSubmatch(source)
	if found == nil {
		t.Fatalf("%s has no helper", file)
	}
	return string(found[2]), string(found[1])
}
