package cluster

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
	"quorate/test/eventually"
)

// site is one region's sidecar, a separate process with a configuration that the test
// writes, because the sandbox never writes a wrong one.
type site struct {
	t      testing.TB
	name   string
	dir    string
	peer   string
	admin  string
	server *postgres.Server // nil: no server listens at the DSN
	config map[string]any
	asks   *tls.Config // how its admin port is asked; nil: without TLS

	copies int // copies is how many new copies the test allows the region.

	starts int
	cmd    *exec.Cmd
	ended  chan struct{}
}

// newSite creates a site without starting it. Its cluster has one region, unless
// together changes that.
func newSite(t testing.TB, cluster, name string, server *postgres.Server) *site {
	t.Helper()
	s := &site{t: t, name: name, dir: t.TempDir(), peer: freeAddress(t), admin: freeAddress(t), server: server}
	dsn := "postgres://nobody@" + freeAddress(t) + "/app"
	if server != nil {
		dsn = server.DSN("app")
	}
	s.config = map[string]any{
		"cluster": cluster, "region": name, "data_dir": s.dataDir(),
		"postgres": map[string]any{"dsn": dsn},
		"tls":      map[string]any{"insecure": true},
		"listen":   map[string]any{"peer": s.peer, "admin": s.admin},
		"log":      map[string]any{"dir": s.logDir(), "segment_bytes": 1 << 20},
	}
	together(s)
	t.Cleanup(func() {
		s.kill()
		s.forbidIncidents()
		if t.Failed() {
			t.Logf("the last start of %s said:\n%s", name, s.said())
		}
	})
	return s
}

// together gives sites the list of regions that they are.
func together(sites ...*site) {
	for _, s := range sites {
		var regions []map[string]string
		for _, other := range sites {
			regions = append(regions, map[string]string{"name": other.name, "peer": other.peer})
		}
		s.config["regions"] = regions
	}
}

// firstLeads makes the first site lead when all start at once, because the others wait
// longer before they campaign.
func firstLeads(sites ...*site) {
	for _, s := range sites[1:] {
		s.config["consensus"] = map[string]any{"election_timeout_min": "2s"}
	}
}

// leaderOf returns the site that takes writes, once there is one.
func leaderOf(t testing.TB, sites ...*site) (leader *site) {
	t.Helper()
	eventually.NoError(t, time.Minute, "a leader", func(ctx context.Context) error {
		for _, s := range sites {
			if st, err := s.status(ctx); err == nil && st.Writable {
				leader = s
				return nil
			}
		}
		return errors.New("none takes writes")
	})
	return leader
}

// freeAddress returns an address on which a process can listen later.
func freeAddress(t testing.TB) string {
	t.Helper()
	port, err := ports.Free()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", port)
}

func (s *site) dataDir() string { return filepath.Join(s.dir, "data") }
func (s *site) logDir() string  { return filepath.Join(s.dir, "log") }
func (s *site) file() string    { return filepath.Join(s.dir, "region.yaml") }
func (s *site) stderr() string  { return s.stderrOf(s.starts) }

func (s *site) stderrOf(start int) string {
	return filepath.Join(s.dir, fmt.Sprintf("stderr.%d", start))
}

// forbidIncidents does for a site what the guard does for the regions of a sandbox.
func (s *site) forbidIncidents() {
	if regions, _ := s.config["regions"].([]map[string]string); len(regions) == 1 || s.starts == 0 {
		return // A single region replays nothing, and has no source for a copy.
	}
	var logs []string
	for start := 1; start <= s.starts; start++ {
		logs = append(logs, s.stderrOf(start))
	}
	incidents, err := readIncidents(logs, s.dataDir(), nil)
	if err != nil {
		s.t.Errorf("cannot tell whether region %s stopped or needed a new copy: %v", s.name, err)
	}
	for _, found := range incidents {
		if found.kind == newCopy && s.copies > 0 {
			s.copies--
			continue
		}
		s.t.Errorf("region %s %s, which the test has not allowed: %s", s.name, found.kind, found.detail)
	}
}

func (s *site) write() {
	s.t.Helper()
	text, err := yaml.Marshal(s.config)
	if err == nil {
		err = os.WriteFile(s.file(), text, 0o600)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// start runs the sidecar; it says nothing of whether it goes well.
func (s *site) start() {
	s.t.Helper()
	s.write()
	s.starts++
	out, err := os.Create(s.stderr())
	if err != nil {
		s.t.Fatal(err)
	}
	defer out.Close()
	cmd, ended := exec.Command(Daemon(s.t), "run", "--config", s.file()), make(chan struct{})
	cmd.Stderr = out
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.cmd, s.ended = cmd, ended
	go func() {
		_ = cmd.Wait() // ProcessState has its exit status
		close(ended)
	}()
}

// kill ends the sidecar as a crash would.
func (s *site) kill() {
	if s.cmd != nil {
		_ = s.cmd.Process.Kill() // it may have ended by itself
		<-s.ended
	}
}

func (s *site) runs() bool {
	select {
	case <-s.ended:
		return false
	default:
		return true
	}
}

// said returns what the process has written to stderr since its last start.
func (s *site) said() string {
	text, _ := os.ReadFile(s.stderr())
	return string(text)
}

// awaitEnd fails the test unless the sidecar ends by itself, with exit code 1 and a
// last line that contains all words.
func (s *site) awaitEnd(words ...string) {
	s.t.Helper()
	select {
	case <-s.ended:
	case <-time.After(30 * time.Second):
		s.t.Fatalf("%s does not end; wanted %q", s.name, words)
	}
	lines := strings.Split(strings.TrimSpace(s.said()), "\n")
	last := lines[len(lines)-1]
	if code := s.cmd.ProcessState.ExitCode(); code != 1 {
		s.t.Errorf("%s ended with code %d, want 1", s.name, code)
	}
	mustHold(s.t, "the last word of "+s.name, last, words...)
}

func mustHold(t testing.TB, what, text string, words ...string) {
	t.Helper()
	for _, word := range words {
		if !strings.Contains(text, word) {
			t.Errorf("%s does not say %q:\n%s", what, word, text)
		}
	}
}

// standing is the part of GET /status that the tests check.
type standing struct {
	State     string `json:"state"`
	Writable  bool   `json:"writable"`
	Healthy   bool   `json:"healthy"`
	Health    string `json:"health"`
	ReplicaID uint32 `json:"replica_id"`
	Chosen    uint64 `json:"chosen"`
	Applied   uint64 `json:"applied"`
}

func (s *site) status(ctx context.Context) (st standing, err error) {
	scheme, client := "http", http.DefaultClient
	if s.asks != nil {
		scheme, client = "https", &http.Client{Transport: &http.Transport{TLSClientConfig: s.asks}}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+"://"+s.admin+"/status", nil)
	if err != nil {
		return st, err
	}
	req.Close = true
	res, err := client.Do(req)
	if err != nil {
		return st, err
	}
	defer res.Body.Close()
	return st, json.NewDecoder(res.Body).Decode(&st)
}

// metrics returns the answer that Prometheus would get.
func (s *site) metrics() string {
	s.t.Helper()
	return MetricsAt(s.t, s.admin)
}

// await waits until the sidecar has the wanted status. The process must continue to
// run.
func (s *site) await(what string, as func(standing) bool) standing {
	s.t.Helper()
	var st standing
	eventually.NoError(s.t, time.Minute, s.name+": "+what, func(ctx context.Context) error {
		if !s.runs() {
			s.t.Fatalf("%s: %s: the sidecar ended", s.name, what)
		}
		var err error
		if st, err = s.status(ctx); err != nil {
			return err
		}
		if !as(st) {
			return fmt.Errorf("it is %+v", st)
		}
		return nil
	})
	return st
}

func (s *site) awaitWritable() {
	s.t.Helper()
	s.await("takes writes", func(st standing) bool { return st.Writable && st.Healthy })
}

// awaitComplaint waits until the status names a fault and its remedy, while the region
// takes no writes. Both must be in the log too.
func (s *site) awaitComplaint(words ...string) {
	s.t.Helper()
	s.await(fmt.Sprintf("complains of %q", words[0]), func(st standing) bool { return !st.Writable && holds(st.Health, words) })
	s.awaitLogged(words...)
}

func holds(text string, words []string) bool {
	for _, word := range words {
		if !strings.Contains(text, word) {
			return false
		}
	}
	return true
}

// awaitLogged waits until a line of the log since the last start contains all words.
func (s *site) awaitLogged(words ...string) {
	s.t.Helper()
	eventually.NoError(s.t, 30*time.Second, fmt.Sprintf("the log of %s says %q", s.name, words), func(context.Context) error {
		for line := range strings.Lines(s.said()) {
			if holds(line, words) {
				return nil
			}
		}
		return errors.New("no line does")
	})
}

// run runs statements on the site's database, each in its own transaction.
func (s *site) run(statements ...string) {
	s.t.Helper()
	runOn(s.t, s.server.DSN("app"), statements...)
}

func runOn(t testing.TB, dsn string, statements ...string) {
	t.Helper()
	if statement, err := tryOn(t, dsn, append([]string{asOperator}, statements...)...); err != nil {
		t.Fatalf("%s: %v", statement, err)
	}
}

// tryOn runs statements until one fails, which it returns.
func tryOn(t testing.TB, dsn string, statements ...string) (failed string, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for _, statement := range statements {
		if _, err := conn.Exec(ctx, statement); err != nil {
			return statement, err
		}
	}
	return "", nil
}

// rows fails the test unless table t holds exactly these ids.
func (s *site) rows(want ...int) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, s.server.DSN("app"))
	if err != nil {
		s.t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	rows, err := conn.Query(ctx, "SELECT id FROM t ORDER BY id")
	if err != nil {
		s.t.Fatal(err)
	}
	have, err := pgx.CollectRows(rows, pgx.RowTo[int])
	if err != nil {
		s.t.Fatal(err)
	}
	if fmt.Sprint(have) != fmt.Sprint(want) {
		s.t.Errorf("%s holds the rows %v, want %v", s.name, have, want)
	}
}

// newServer starts a PostgreSQL server with an empty database app.
func newServer(t testing.TB, settings map[string]string) *postgres.Server {
	t.Helper()
	all := map[string]string{"shared_buffers": "16MB"}
	maps.Copy(all, settings)
	server := postgrestest.Start(t, all)
	runOn(t, server.DSN("postgres"), "CREATE DATABASE app")
	return server
}

// awaitSame waits until all sites have applied every chosen entry and have the same
// content.
func awaitSame(t testing.TB, sites ...*site) {
	t.Helper()
	eventually.NoError(t, time.Minute, "equal content", func(ctx context.Context) error {
		var highest uint64
		for range 2 { // the second round sees the highest of all
			for _, s := range sites {
				st, err := s.status(ctx)
				if err != nil {
					return err
				}
				highest = max(highest, st.Chosen)
				// In any other state its database is not settled: it may be closed
				// while commits are undone that no client has seen yet.
				settled := st.State == "following" || st.State == "leading"
				if st.Applied < highest || !st.Healthy || !settled {
					return fmt.Errorf("%s is %+v; chosen is %d", s.name, st, highest)
				}
			}
		}
		var first map[string]string
		for _, s := range sites {
			conn, err := pgx.Connect(ctx, s.server.DSN("app"))
			if err != nil {
				return err
			}
			content, err := Content(ctx, conn)
			conn.Close(ctx)
			if err != nil {
				return err
			}
			if first == nil {
				first = content
			} else if fmt.Sprint(first) != fmt.Sprint(content) {
				return fmt.Errorf("%s holds %v, %s holds %v", sites[0].name, first, s.name, content)
			}
		}
		return nil
	})
}

// lead makes one of the sites lead. That mostly happens by itself, see firstLeads; on a
// busy machine the others may campaign before its database is ready.
func lead(t testing.TB, to *site, sites ...*site) {
	t.Helper()
	if l := leaderOf(t, sites...); l != to {
		transfer(t, l, to)
	}
	to.awaitWritable()
}

// transfer hands leadership over as an operator does.
func transfer(t testing.TB, from, to *site) {
	t.Helper()
	paxosctl := func(ctx context.Context, args ...string) *exec.Cmd {
		return exec.CommandContext(ctx, filepath.Join(Binaries(t), "paxosctl"), append(args, "--addr", from.admin)...)
	}
	successor := Successor{Region: to.name}
	eventually.NoError(t, 30*time.Second, to.name+" is ready to lead", func(ctx context.Context) error {
		var view admin.ClusterStatus
		out, err := paxosctl(ctx, "status", "-o", "json").Output()
		if err == nil {
			err = json.Unmarshal(out, &view)
		}
		if err != nil {
			return err
		}
		return successor.Unready(view.Leader, view)
	})
	if out, err := paxosctl(t.Context(), "leader", "transfer", "--to", to.name).CombinedOutput(); err != nil {
		t.Fatalf("hand over to %s: %v: %s", to.name, err, out)
	}
	to.awaitWritable()
}
