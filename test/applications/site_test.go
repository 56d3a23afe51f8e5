package applications

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/ports"
	"quorate/test/child"
	"quorate/test/eventually"
)

const (
	password = "secret"
	// hangsAfter ends a wait for a program that makes no progress.
	hangsAfter = 5 * time.Minute
)

// site is where one program is installed: its role, its database, its files and its processes.
type site struct {
	role      string // role is also the name of the program's database.
	options   string // options are those that the program's guide gives to createdb.
	table     string // table is one that each request writes to.
	port      string // port is that of the gateway.
	superuser string // superuser is the URL with which an administrator uses the gateway.
	programs  string // programs is the directory that fetch.sh has filled.
	dir       string

	env     []string
	account *syscall.Credential // account is nil for the test's own.
	servers []server
}

type server struct {
	cmd   *exec.Cmd
	ended <-chan error
}

func (s *site) home() *site { return s }

// open makes the site's directory, which is kept if the test fails.
func (s *site) open(t *testing.T, programs string, superuser *url.URL) {
	dir, err := os.MkdirTemp("/tmp", "quorate-"+s.role+"-")
	if err != nil {
		t.Fatal(err)
	}
	s.programs, s.port, s.superuser, s.dir = programs, superuser.Port(), superuser.String(), dir
	libraries, _ := filepath.Glob(s.debian("usr/lib/*-linux-gnu*")) // The pattern is valid.
	s.env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "LANG=C.UTF-8", "LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	t.Cleanup(func() {
		s.stop(t)
		if t.Failed() {
			t.Logf("the files of %s are kept in %s", s.role, dir)
			return
		}
		os.RemoveAll(dir)
	})
}

// admit gives the program a role and a database, which is all that a superuser does for it.
func (s *site) admit(t *testing.T) {
	s.run(t, "psql", "-d", s.superuser, "-Xc", fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s'", s.role, password))
	s.createDatabase(t)
}

func (s *site) createDatabase(t *testing.T) {
	s.run(t, "createdb", append(strings.Fields(s.options), "--maintenance-db", s.superuser, "--owner", s.role, s.role)...)
}

func (s *site) url() string {
	return fmt.Sprintf("postgres://%s:%s@127.0.0.1:%s/%[1]s", s.role, password, s.port)
}

func (s *site) debian(path string) string { return filepath.Join(s.programs, "debian", path) }

// find returns the one file of Debian's packages that matches a pattern.
func (s *site) find(t *testing.T, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(s.debian(pattern))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s matches %v: %v", s.debian(pattern), found, err)
	}
	return found[0]
}

func (s *site) file(name string) string { return filepath.Join(s.dir, name) }

func (s *site) write(t *testing.T, name, format string, args ...any) {
	t.Helper()
	err := os.WriteFile(s.file(name), fmt.Appendf(nil, format, args...), 0o600)
	if s.account != nil {
		err = errors.Join(err, os.Chown(s.file(name), int(s.account.Uid), int(s.account.Gid)))
	}
	if err != nil {
		t.Fatal(err)
	}
}

func (s *site) command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = s.dir, s.env, &syscall.SysProcAttr{Credential: s.account}
	return cmd
}

// run runs a command that must succeed, and returns its output.
func (s *site) run(t *testing.T, name string, args ...string) string {
	t.Helper()
	var complaints strings.Builder
	cmd := s.command(t.Context(), name, args...)
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s\n%s", cmd, err, out[max(0, len(out)-2000):], &complaints)
	}
	return strings.TrimSpace(string(out))
}

func (s *site) psql(t *testing.T, args ...string) {
	t.Helper()
	s.run(t, "psql", append([]string{"-Xq", "-v", "ON_ERROR_STOP=1", "-d", s.url()}, args...)...)
}

// serve starts a process that runs until stop. SIGTERM lets it end its own children.
func (s *site) serve(t *testing.T, name string, args ...string) {
	t.Helper()
	log, err := os.OpenFile(s.file("output.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := s.command(context.Background(), name, args...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr.Setpgid, cmd.SysProcAttr.Pdeathsig = true, syscall.SIGTERM
	ended, err := child.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	s.servers = append(s.servers, server{cmd, ended})
}

// stop ends the site's processes. None of them may have ended by itself.
func (s *site) stop(t *testing.T) {
	for _, p := range s.servers {
		if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Errorf("%s has ended by itself: %v", p.cmd, <-p.ended)
			continue
		}
		select {
		case <-p.ended:
		case <-time.After(2 * time.Minute):
			t.Errorf("%s does not stop", p.cmd)
			_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) // It may have ended just now.
			<-p.ended
		}
	}
	s.servers = nil
}

// backUp dumps the program's database, and then drops it. All four programs leave that backup to
// PostgreSQL's tools.
func (s *site) backUp(t *testing.T) {
	s.run(t, "pg_dump", "-Fc", "-f", "backup.dump", s.url())
	s.run(t, "dropdb", "--maintenance-db", s.superuser, s.role)
}

func (s *site) restore(t *testing.T) {
	s.createDatabase(t)
	s.run(t, "pg_restore", "-d", s.url(), "backup.dump")
}

func freePort(t *testing.T) int {
	t.Helper()
	port, err := ports.Free()
	if err != nil {
		t.Fatal(err)
	}
	return port
}

// api is an HTTP interface with JSON, on loopback.
type api struct {
	port          int
	host          string // host is the name that requests ask for; empty: the address.
	header, token string
}

// call sends a request, with a body unless that is nil, and decodes the answer unless that is nil.
func (a api) call(ctx context.Context, method, path string, body, answer any) error {
	var text bytes.Buffer
	if body != nil {
		if err := json.NewEncoder(&text).Encode(body); err != nil {
			return err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("http://127.0.0.1:%d%s", a.port, path), &text)
	if err != nil {
		return err
	}
	request.Host = cmp.Or(a.host, request.Host)
	request.Header.Set("Content-Type", "application/json")
	if a.header != "" {
		request.Header.Set(a.header, a.token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	got, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return err
	case response.StatusCode/100 != 2:
		return fmt.Errorf("status %d: %.200s", response.StatusCode, bytes.TrimSpace(got))
	case answer != nil && json.Unmarshal(got, answer) != nil:
		return fmt.Errorf("an unexpected answer: %.500s", got)
	}
	return nil
}

// await waits until a path can be read.
func (a api) await(t *testing.T, path string) {
	t.Helper()
	eventually.NoError(t, hangsAfter, path, func(ctx context.Context) error { return a.call(ctx, http.MethodGet, path, nil, nil) })
}

type object = map[string]any
