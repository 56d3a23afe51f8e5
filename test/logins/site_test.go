package logins

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox/postgres"
	"quorate/sidecar/status/admin"
	"quorate/test/child"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

const (
	// ownLine admits the sidecar and the test. Every pg_hba.conf begins with it.
	ownLine = "local all postgres peer"
	// manualRules are Debian's, and a line for the applications as in the manual.
	manualRules = ownLine + `
local all all peer
host all all 127.0.0.1/32 scram-sha-256
hostssl all all 10.8.0.0/16 scram-sha-256
`
	// patience only ends a test that hangs.
	patience = 2 * time.Minute
)

// site is a cluster that was installed with quorate init, paxosctl member add and quorate join. Unlike
// those of a sandbox, its sidecars run as the user postgres, and reach their servers by the Unix socket.
type site struct {
	t       *testing.T
	dir     string
	regions []*region
}

// region N has the address 10.N.0.5, and its server has port 544N.
type region struct {
	name, host, dir string
	number          int
	server          *postgres.Server
	sidecar         *program
}

func (r *region) path(name string) string { return filepath.Join(r.dir, name) }

// newSite makes the directory of a site, and starts nothing.
func newSite(t *testing.T, regions int) *site {
	t.Helper()
	dir, err := os.MkdirTemp("", "quorate-logins-")
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the logs are in %s", dir)
		} else {
			must(t, os.RemoveAll(dir))
		}
	})
	s := &site{t: t, dir: dir}
	s.own(dir)
	// The user postgres may be unable to enter the checkout.
	for name, source := range map[string]string{"quorate": cluster.Daemon(t), "paxosctl": filepath.Join(cluster.Binaries(t), "paxosctl")} {
		program, err := os.ReadFile(source)
		must(t, errors.Join(err, os.WriteFile(s.path(name), program, 0o755)))
		t.Cleanup(func() { os.Remove(s.path(name)) })
	}
	bin, err := postgres.BinDir()
	must(t, err)
	for n := 1; n <= regions; n++ {
		name := fmt.Sprint("r", n)
		s.regions = append(s.regions, &region{name: name, number: n, host: fmt.Sprintf("10.%d.0.5", n), dir: s.path(name),
			server: &postgres.Server{BinDir: bin, Dir: s.path(name), Port: 5440 + n}})
	}
	return s
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

// own gives a file to the user postgres.
func (s *site) own(path string) {
	s.t.Helper()
	user := child.Unprivileged(s.t).Credential
	must(s.t, os.Chown(path, int(user.Uid), int(user.Gid)))
}

func (s *site) write(path, text string) {
	s.t.Helper()
	must(s.t, os.WriteFile(path, []byte(text), 0o600))
	s.own(path)
}

// startServers starts them with further lines of postgresql.conf, and gives each an empty database app.
func (s *site) startServers(settings string) {
	t := s.t
	t.Helper()
	for _, r := range s.regions {
		r.server.Settings = map[string]string{"listen_addresses": "*", "shared_buffers": "16MB"}
		must(t, r.server.Init(t.Context()))
		file := filepath.Join(r.server.DataDir(), "postgresql.conf")
		s.write(file, read(t, file)+"lc_messages = 'C'\nlog_connections = on\n"+settings)
		_, err := r.server.Start(t.Context())
		must(t, err)
		t.Cleanup(func() { must(t, errors.Join(r.server.Kill(context.Background()), os.RemoveAll(r.server.DataDir()))) })
		s.administer(r, "CREATE DATABASE app")
	}
}

// psql returns a session of the superuser by the Unix socket, which ownLine admits. It runs each statement by itself.
func (s *site) psql(r *region, database string, statements ...string) *exec.Cmd {
	args := []string{"-XAtq", "-v", "ON_ERROR_STOP=1", "-h", r.server.SocketDir(), "-p", fmt.Sprint(r.server.Port), "-U", "postgres", "-d", database}
	for _, statement := range statements {
		args = append(args, "-c", statement)
	}
	cmd := exec.Command(filepath.Join(r.server.BinDir, "psql"), args...)
	cmd.Dir, cmd.SysProcAttr = s.dir, child.Unprivileged(s.t)
	return cmd
}

// administer runs statements in the database postgres, and returns their results.
func (s *site) administer(r *region, statements ...string) string {
	s.t.Helper()
	return s.run(s.psql(r, "postgres", statements...))
}

func (s *site) execute(conn *pgx.Conn, statements ...string) {
	s.t.Helper()
	for _, statement := range statements {
		if _, err := conn.Exec(s.t.Context(), statement); err != nil {
			s.t.Fatalf("%s: %v", statement, err)
		}
	}
}

// writeFiles writes files into a region's data directory.
func (s *site) writeFiles(r *region, files map[string]string) {
	for name, text := range files {
		s.write(filepath.Join(r.server.DataDir(), name), text)
	}
}

// reload returns when the server judges new connections by its files. The postmaster accepts no connection
// between reading postgresql.conf and reading these.
func (s *site) reload(r *region) {
	s.t.Helper()
	before := s.administer(r, "SELECT pg_conf_load_time() FROM pg_reload_conf()")
	eventually.True(s.t, patience, r.name+" reloads", func() bool { return s.administer(r, "SELECT pg_conf_load_time()") != before })
}

// install makes the cluster. change edits the region.yaml that init or join has written, and certificateFlags go to init and member add.
func (s *site) install(change func(*region, settings), certificateFlags ...string) {
	t := s.t
	t.Helper()
	flags := func(r *region) []string {
		return []string{"--dsn", fmt.Sprintf("postgres://postgres@/app?host=%s&port=%d", r.server.SocketDir(), r.server.Port), "--data-dir", r.path("state"),
			"--out", r.path("region.yaml"), "--listen", "peer=" + r.host + ":7460", "--listen", "probes=" + r.host + ":7466", "--listen", "admin=" + r.host + ":7461"}
	}
	start := func(r *region) {
		var file settings
		must(t, yaml.Unmarshal([]byte(read(t, r.path("region.yaml"))), (*map[string]any)(&file)))
		change(r, file)
		text, err := yaml.Marshal(file)
		must(t, err)
		s.write(r.path("region.yaml"), string(text))
		r.sidecar = s.start(r.path("sidecar.log"), s.command("quorate", "run", "--config", r.path("region.yaml")))
	}
	for _, r := range s.regions {
		s.writeFiles(r, map[string]string{"pg_hba.conf": manualRules})
		s.reload(r)
	}
	first, others := s.regions[0], s.regions[1:]
	s.run(s.command("quorate", append(append([]string{"init", "--region", first.name, "--peer", first.name + "=" + first.host + ":7460", "--ca-dir", s.path("ca")}, flags(first)...), certificateFlags...)...))
	start(first)
	s.awaitProbe(first, "/leader")
	add := append([]string{"member", "add", "--ca-dir", s.path("ca")}, certificateFlags...)
	for _, r := range others {
		add = append(add, r.name, "--peer", r.host+":7460")
	}
	adding := s.start(s.path("member-add.log"), s.paxosctl(first, add...))
	var tokens []string
	eventually.True(t, patience, "tokens", func() bool {
		tokens = regexp.MustCompile(`(?m)^qj\S+\n`).FindAllString(read(t, adding.log), -1)
		return len(tokens) == len(others)
	})
	for i, r := range others {
		join := s.command("quorate", append([]string{"join", "--token-file", "-"}, flags(r)...)...)
		join.Stdin = strings.NewReader(tokens[i])
		s.run(join)
		start(r)
	}
	adding.wait(t)
	for _, r := range s.regions {
		s.awaitProbe(r, "/readyz")
	}
}

// settings is the content of a region.yaml.
type settings map[string]any

func (s settings) set(section, key string, value any) {
	if s[section] == nil {
		s[section] = map[string]any{}
	}
	s[section].(map[string]any)[key] = value
}

// command returns one of Quorate's programs, which runs as the user postgres.
func (s *site) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(s.path(name), args...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = s.dir, append(os.Environ(), "HOME="+s.dir), child.Unprivileged(s.t)
	return cmd
}

func (s *site) paxosctl(at *region, args ...string) *exec.Cmd {
	first := s.regions[0]
	return s.command("paxosctl", append([]string{"--addr", at.host + ":7461", "--ca", first.path("ca.crt"), "--cert", first.path("paxosctl.crt"), "--key", first.path("paxosctl.key")}, args...)...)
}

// run returns what a program that succeeds has printed.
func (s *site) run(cmd *exec.Cmd) string {
	s.t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return strings.TrimSpace(string(out))
}

// program is one that runs until the test ends, at most.
type program struct {
	*os.Process
	log   string
	ended chan struct{}
	err   error
}

func (s *site) start(log string, cmd *exec.Cmd) *program {
	s.t.Helper()
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	must(s.t, err)
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	result, err := child.Start(cmd)
	must(s.t, err)
	p := &program{Process: cmd.Process, log: log, ended: make(chan struct{})}
	go func() {
		p.err = <-result
		close(p.ended)
	}()
	s.t.Cleanup(p.kill)
	return p
}

func (p *program) kill() {
	_ = p.Kill() // it may have ended
	<-p.ended
}

func (p *program) wait(t *testing.T) {
	t.Helper()
	select {
	case <-p.ended:
	case <-time.After(patience):
		t.Fatalf("the program does not end:\n%s", read(t, p.log))
	}
	if p.err != nil {
		t.Fatalf("%v:\n%s", p.err, read(t, p.log))
	}
}

// probe returns an error unless a region answers a probe with 200.
func probe(ctx context.Context, r *region, path string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.host+":7466"+path, nil)
	if err != nil {
		return err
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request) // without the environment's proxy
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if body, err := io.ReadAll(response.Body); err != nil || response.StatusCode != http.StatusOK {
		return errors.Join(err, fmt.Errorf("%s: %s", response.Status, body))
	}
	return nil
}

func (s *site) awaitProbe(r *region, path string) {
	s.t.Helper()
	eventually.NoError(s.t, patience, path+" of "+r.name, func(ctx context.Context) error { return probe(ctx, r, path) })
}

// transfer hands leadership over, once the successor is ready.
func (s *site) transfer(from, to *region) {
	s.t.Helper()
	s.awaitSuccessor(from, to)
	if out, err := s.paxosctl(from, "leader", "transfer", "--to", to.name).CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	s.awaitProbe(to, "/leader")
}

func (s *site) awaitSuccessor(from, to *region) {
	s.t.Helper()
	successor := cluster.Successor{Region: to.name}
	eventually.NoError(s.t, patience, to.name+" is ready to lead", func(context.Context) error {
		var view admin.ClusterStatus
		out, exit := s.paxosctl(from, "status", "-o", "json").Output()
		if err := json.Unmarshal(out, &view); err != nil {
			return errors.Join(exit, err)
		}
		return successor.Unready(from.name, view)
	})
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
