package consumers

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/eventually"
	"quorate/test/skip"
)

const (
	setUp = "install it with: deploy/setup.sh drivers"
	jdbc  = "/usr/share/java/postgresql.jar"
)

// program is a consumer at work.
type program struct {
	name    string
	repeats bool // it does not name its position, so it may get rows again
	log     string

	mu   sync.Mutex
	rows map[string]int // how often it has printed each line
}

// start runs a program until the test ends. If again is set, the program is started again whenever it has ended.
func (p *program) start(t *testing.T, again bool, args ...string) *program {
	t.Helper()
	p.log, p.rows = filepath.Join(t.TempDir(), "log"), map[string]int{}
	if _, err := exec.LookPath(args[0]); err != nil {
		t.Fatalf("%s: %v: %s", p.name, err, setUp)
	}
	log, err := os.Create(p.log)
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() {
		defer log.Close()
		for first := true; t.Context().Err() == nil && (first || again); first = false {
			fmt.Fprintln(log, "it has ended:", p.run(t.Context(), log, args))
			time.Sleep(200 * time.Millisecond)
		}
	})
	t.Cleanup(running.Wait)
	return p
}

func (p *program) run(ctx context.Context, log *os.File, args []string) error {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stderr = log
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		p.mu.Lock()
		p.rows[lines.Text()]++
		p.mu.Unlock()
	}
	return cmd.Wait()
}

func start(t *testing.T, name string, repeats bool, args ...string) *program {
	t.Helper()
	return (&program{name: name, repeats: repeats}).start(t, false, args...)
}

// await waits until the program has printed all these lines.
func (p *program) await(t *testing.T, lines ...string) {
	t.Helper()
	eventually.NoError(t, 2*time.Minute, p.name, func(context.Context) error {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, line := range lines {
			if p.rows[line] == 0 {
				log, err := os.ReadFile(p.log)
				return errors.Join(err, fmt.Errorf("%q is not among its %d lines; it says:\n%s", line, len(p.rows), log[max(0, len(log)-1500):]))
			}
		}
		return nil
	})
}

// requireExactly checks that the program has got these rows and no other.
func (p *program) requireExactly(t *testing.T, rows []string) {
	t.Helper()
	p.await(t, rows...)
	p.mu.Lock()
	defer p.mu.Unlock()
	repeated := 0
	for _, times := range p.rows {
		repeated += times - 1
	}
	if strange := len(p.rows) - 1 - len(rows); strange > 0 || repeated > 0 && !p.repeats {
		t.Errorf("%s has got %d rows that the cluster lacks, and %d again", p.name, strange, repeated)
	}
	t.Logf("%s: %d rows, %d again", p.name, len(rows), repeated)
}

func python(t *testing.T) string {
	t.Helper()
	for _, name := range []string{"python3", "/usr/bin/python3"} {
		if exec.Command(name, "-c", "import psycopg2").Run() == nil {
			return name
		}
	}
	t.Fatal("psycopg2 is missing: " + setUp)
	return ""
}

func installModules(t *testing.T) {
	t.Helper()
	if _, err := os.Stat("node_modules/pgwire"); err != nil {
		if out, err := exec.Command("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund").CombinedOutput(); err != nil {
			t.Fatalf("npm ci: %v\n%s", err, out)
		}
	}
}

// subscribe returns a subscriber of each major version that this machine has or can fetch.
func subscribe(t *testing.T, c *cluster.Cluster) (subscribers []*cluster.Subscriber) {
	t.Helper()
	for major, options := range map[int]string{
		15: "streaming = on",
		16: "streaming = parallel, binary = true, origin = none",
		17: "failover = true",
		18: "synchronous_commit = on",
	} {
		fetch := exec.Command("../../versions/fetch.sh", strconv.Itoa(major))
		var complaint strings.Builder
		fetch.Stderr = &complaint
		bin, err := fetch.Output()
		if fetch.ProcessState.ExitCode() == 3 {
			t.Run(fmt.Sprint("PostgreSQL ", major), func(t *testing.T) { skip.Because(t, skip.NoProgram, "%s", &complaint) })
			continue
		} else if err != nil {
			t.Fatalf("%v: %s", err, &complaint)
		}
		s := c.StartSubscriberFrom(strings.TrimSpace(string(bin)))
		// appended has no key here, so that a row that comes twice stays twice.
		s.Exec("CREATE TYPE mood AS ENUM ('ok')", "CREATE TABLE appended (client int, number int, at timestamptz, mood mood)",
			"CREATE TABLE clients (client int PRIMARY KEY, last int, appended int)",
			fmt.Sprintf("CREATE SUBSCRIPTION v%d CONNECTION '%s' PUBLICATION shop WITH (%s)", major, c.ConsumerDSN("copier"), options))
		t.Logf("PostgreSQL %d subscribes with %s", major, options)
		subscribers = append(subscribers, s)
	}
	return subscribers
}

// TestConsumers has each consumer begin under load, and get every row through a transfer, the loss of the leader's
// region, and a large transaction.
func TestConsumers(t *testing.T) {
	postgrestest.SkipIfShort(t)
	installModules(t)
	c := cluster.Start(t, cluster.Options{Regions: 3})
	first := c.Leader()
	second, beside := c.Others(first)[0], c.Others(first)[1]
	c.Exec(second, "CREATE TEMP TABLE shifts_the_oids (n int)")
	cluster.AppenderSchema(c, first)
	c.AllowSlots("copier", "--tables", "by-name")
	c.Exec(first, "CREATE TYPE mood AS ENUM ('ok')", "ALTER TABLE appended ADD mood mood DEFAULT 'ok'", "CREATE PUBLICATION shop FOR ALL TABLES")
	writers := cluster.StartAppender(c, 1)
	defer writers.Stop()
	writers.AwaitProgress(t, 20, time.Minute)

	programs := []*program{
		start(t, "psycopg2", false, python(t), "consumer.py", c.ConsumerDSN("copier")),
		start(t, "pgJDBC", false, "java", "-cp", jdbc, "Connector.java", "jdbc:postgresql://"+c.Region(beside).Addresses["gateway"]+"/app?user=copier&password=copier"),
		start(t, "pg-logical-replication", true, "node", "consumer.mjs", c.ConsumerDSN("copier", beside)),
	}
	subscribers := subscribe(t, c)
	rows := disturb(t, c, writers, programs, func() {
		for _, s := range subscribers {
			s.AwaitCopies()
		}
	})
	for _, p := range programs {
		p.requireExactly(t, rows)
	}
	for _, s := range subscribers {
		s.AwaitEqual()
	}
}

// TestConsumersThatRestart has programs that store their position, and that end at each failure and once within the
// large transaction.
func TestConsumersThatRestart(t *testing.T) {
	postgrestest.SkipIfShort(t)
	installModules(t)
	conduit := filepath.Join(t.TempDir(), "conduit")
	if out, err := exec.Command("go", "-C", "conduit", "build", "-o", conduit).CombinedOutput(); err != nil {
		t.Fatalf("build Conduit's connector: %v\n%s", err, out)
	}
	c := cluster.Start(t, cluster.Options{Regions: 3})
	first := c.Leader()
	cluster.AppenderSchema(c, first)
	c.AllowSlots("copier", "--tables", "by-name")
	// Conduit needs a key of one column, and tries to create the publication.
	c.Exec(first, "ALTER TABLE appended DROP CONSTRAINT appended_pkey, ADD UNIQUE (client, number), ADD id bigserial PRIMARY KEY",
		"CREATE PUBLICATION shop FOR TABLE appended", "GRANT CREATE ON DATABASE app TO copier")
	keepRunning := func(name string, args ...string) *program {
		p := (&program{name: name}).start(t, true, append(args, t.TempDir())...)
		p.await(t, "ready")
		return p
	}
	programs := []*program{
		keepRunning("pgwire", "node", "pgwire.mjs", c.ConsumerDSN("copier", c.Others(first)[1])),
		keepRunning("pg_recvlogical", "python3", "recvlogical.py", c.ConsumerDSN("copier")),
	}
	writers := cluster.StartAppender(c, 1)
	defer writers.Stop()
	writers.AwaitProgress(t, 20, time.Minute)
	programs = append(programs, keepRunning("Conduit", conduit, c.ConsumerDSN("copier"))) // it copies the table first

	rows := disturb(t, c, writers, programs, func() {})
	for _, p := range programs {
		p.requireExactly(t, append(rows, "interrupted"))
	}
}

// disturb hands leadership to the first follower, kills that region, and writes a large transaction. The programs must
// go on after each step. awaitCopies is called before the first. disturb returns the rows of table appended.
func disturb(t *testing.T, c *cluster.Cluster, writers *cluster.Appender, programs []*program, awaitCopies func()) []string {
	t.Helper()
	first := c.Leader()
	second, beside := c.Others(first)[0], c.Others(first)[1]
	markers := 0
	goOn := func(leader string) {
		t.Helper()
		writers.AwaitProgress(t, 20, time.Minute)
		markers++
		c.Exec(leader, fmt.Sprintf("INSERT INTO appended VALUES (62, %d)", markers))
		for _, p := range programs {
			p.await(t, "ready", fmt.Sprint("62 ", markers))
		}
	}
	goOn(first)
	goOn(first) // the first marker may have been in a snapshot
	awaitCopies()

	c.HandOver(second)
	goOn(c.Leader(second))
	c.KillNow(second, sandbox.Both)
	last := c.Leader(first, beside)
	goOn(last)
	writers.Stop()
	c.Exec(last, "INSERT INTO appended SELECT 63, n FROM generate_series(1, 70000) n")
	c.AwaitEqual(first, beside)

	result, _ := c.Connect(last).Query(t.Context(), "SELECT client || ' ' || number FROM appended")
	rows, err := pgx.CollectRows(result, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	return rows
}
