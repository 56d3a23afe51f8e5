package clients

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/skip"
)

var (
	wanted  = flag.Bool("clients", false, "run the suites of drivers")
	leftOut = flag.String("clients.skip", "", "leave out the tests whose whole names match this expression")
)

const (
	pgxModule = "github.com/jackc/pgx/v5"
	// pgxVersion is the one whose tests were read for dialsElsewhere.
	pgxVersion = "v5.12.0"
	// oldProtocol asserts that a server before PostgreSQL 18 does not speak protocol 3.2. The gateway does.
	oldProtocol = "pgconn TestConnectProtocolVersion32"
)

// dialsElsewhere are the tests that dial an address of their own, which is neither the server under
// test nor one that they have started.
var dialsElsewhere = []string{
	"TestConnectFailsWithResolveFailureAndFailedConnectionAttempts", // asks DNS
	"TestConnectWithConnectionRefused", "TestConnectWithFallback",   // port 1
	"TestConnectOAuth", "TestConnectOAuthError", // port 5432
	"TestTraceConnect", "TestLogConnect", "TestLogAcquire", // a socket in /invalid
}

// What pgx's tests expect to find in the database.
var pgxSetUp = []string{"CREATE EXTENSION hstore", "CREATE EXTENSION ltree", "CREATE DOMAIN uint64 AS numeric(20,0)",
	`CREATE ROLE " tricky, ' } "" \ test user "`}

func TestPgx(t *testing.T) {
	if !*wanted {
		skip.Because(t, skip.NotAsked, "make test-release PART=clients")
	}
	suite := buildPgx(t)

	server := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), pgxSetUp...)

	c := cluster.Start(t, cluster.Options{Regions: 3, Postgres: map[string]string{"max_connections": "100"}})
	leader := c.Leader()
	c.Exec(leader, pgxSetUp...)
	c.AwaitEqual()
	before := incarnations(t, c)
	var plain outcome
	var beside sync.WaitGroup // many tests only wait
	beside.Go(func() { plain = suite.run(t, server.DSN("postgres")) })
	through := suite.run(t, c.GatewayAt(c.Others(leader)[0], "gateway", ""))
	beside.Wait()

	passed, both := 0, 0
	for _, name := range slices.Sorted(maps.Keys(plain.results)) {
		switch want, got := plain.results[name], through.results[name]; {
		case want == "FAIL":
			t.Logf("%s fails on the plain server", name)
		case want != "PASS":
		case got == "PASS":
			passed, both = passed+1, both+1
		case name == oldProtocol:
			passed++
		default:
			passed++
			t.Errorf("%s passes on the plain server; through the gateway: %q\n%s", name, got, through.said(name))
		}
	}
	t.Logf("%d tests pass on the plain server, and %d of them through the gateway", passed, both)
	if passed < 2000 {
		t.Errorf("pgx has more than 2000 tests: the plain server is not set up as they expect")
	}
	c.AwaitEqual()
	if now := incarnations(t, c); !maps.Equal(now, before) {
		t.Errorf("a region has needed a new copy: incarnations %v, before %v", now, before)
	}
}

func incarnations(t *testing.T, c *cluster.Cluster) map[string]int64 {
	all := map[string]int64{}
	for _, region := range c.Names {
		var incarnation int64
		if err := c.Connect(region).QueryRow(t.Context(), "SELECT incarnation FROM quorate.identity").Scan(&incarnation); err != nil {
			t.Fatal(err)
		}
		all[region] = incarnation
	}
	return all
}

// suite is the test programs of a module.
type suite []program

type program struct{ name, dir, path string }

func goTool(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

func buildPgx(t *testing.T) (s suite) {
	if version := goTool(t, "list", "-m", "-f", "{{.Version}}", pgxModule); version != pgxVersion {
		t.Fatalf("pgx is at %s: read its new tests for addresses that they dial, then update dialsElsewhere and pgxVersion", version)
	}
	bin := t.TempDir()
	for line := range strings.Lines(goTool(t, "list", "-f", "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}", pgxModule+"/...")) {
		path, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		p := program{name: strings.TrimPrefix(path, pgxModule+"/"), dir: dir, path: filepath.Join(bin, fmt.Sprint(len(s)))}
		goTool(t, "test", "-c", "-vet=off", "-o", p.path, path)
		s = append(s, p)
	}
	return s
}

// outcome is what one run of a suite has shown. Tests are named with their packages.
type outcome struct {
	results map[string]string // PASS, FAIL or SKIP; none if the program ended first
	output  map[string]string // of each package
}

var resultLine = regexp.MustCompile(`(?m)^\s*--- (PASS|FAIL|SKIP): (\S+)`)

// tempDir matches the random part of a test's directory, which is in the names of some subtests.
var tempDir = regexp.MustCompile(`\d+/\d{3}/`)

// run gives the tests no other variables than these, because further ones name further servers.
func (s suite) run(t *testing.T, dsn string) outcome {
	o := outcome{results: map[string]string{}, output: map[string]string{}}
	for _, p := range s {
		cmd := exec.CommandContext(t.Context(), p.path, "-test.v", "-test.timeout=10m", "-test.parallel=4", "-test.skip=^("+strings.Join(dialsElsewhere, "|")+"|"+*leftOut+")$")
		cmd.Dir, cmd.Env = p.dir, []string{"PGX_TEST_DATABASE=" + dsn, "PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir()}
		out, err := cmd.CombinedOutput()
		found := resultLine.FindAllStringSubmatch(string(out), -1)
		if err != nil && len(found) == 0 {
			t.Errorf("%s: %v\n%s", p.name, err, out)
		}
		for _, m := range found {
			o.results[p.name+" "+tempDir.ReplaceAllString(m[2], "/")] = m[1]
		}
		o.output[p.name] = string(out)
		t.Logf("%s: %d results, %d failed, at %s", p.name, len(found), strings.Count(string(out), "--- FAIL: "), dsn[strings.LastIndexByte(dsn, '@')+1:])
	}
	return o
}

// said returns what a test has printed.
func (o outcome) said(name string) string {
	program, test, _ := strings.Cut(name, " ")
	var said strings.Builder
	own := false
	for line := range strings.Lines(o.output[program]) {
		if strings.HasPrefix(line, "=== ") || resultLine.MatchString(line) {
			own = strings.HasSuffix(line, " "+test+"\n")
		} else if own && said.Len() < 2000 {
			said.WriteString(line)
		}
	}
	return said.String()
}
