// Package postgres runs PostgreSQL servers of a sandbox or a test: real ones,
// each in a directory of its own, on loopback, with fsync on. As root the server
// runs as the operating-system user postgres, since PostgreSQL refuses root.
package postgres

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"sort"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgversion"
)

// BinVariable names the directory of the server programs to use, where it is not to be
// looked for.
const BinVariable = "QUORATE_POSTGRES_BIN"

// BinDir finds the directory that holds initdb and postgres: the one that BinVariable
// names, else that of pg_config, else the newest of Debian's; in each case of a version
// that Quorate knows.
func BinDir() (string, error) {
	if dir := os.Getenv(BinVariable); dir != "" {
		if _, err := os.Stat(filepath.Join(dir, "initdb")); err != nil {
			return "", fmt.Errorf("%s: %w", BinVariable, err)
		}
		return dir, nil
	}
	var candidates []string
	if out, err := exec.Command("pg_config", "--bindir").Output(); err == nil {
		candidates = append(candidates, strings.TrimSpace(string(out)))
	}
	debian, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	sort.Slice(debian, func(i, j int) bool { return debianMajor(debian[i]) > debianMajor(debian[j]) })
	return choose(append(candidates, debian...), majorOf)
}

// choose returns the first directory whose server is of a known version.
func choose(candidates []string, major func(dir string) int) (string, error) {
	var others []string
	for _, dir := range candidates {
		switch m := major(dir); {
		case m >= pgversion.Oldest && m <= pgversion.Newest:
			return dir, nil
		case m != 0:
			others = append(others, fmt.Sprintf("%d in %s", m, dir))
		}
	}
	needed := fmt.Sprintf("install PostgreSQL %d to %d (Debian, Ubuntu: apt-get install postgresql), or name the directory of its programs in %s",
		pgversion.Oldest, pgversion.Newest, BinVariable)
	if len(others) > 0 {
		return "", fmt.Errorf("unsupported PostgreSQL version (%s): %s", strings.Join(others, ", "), needed)
	}
	return "", errors.New("no PostgreSQL server programs found: " + needed)
}

func debianMajor(bin string) int {
	n, _ := strconv.Atoi(filepath.Base(filepath.Dir(bin)))
	return n
}

// majorOf asks the server program in dir for its version; 0: there is none with initdb
// beside it.
func majorOf(dir string) int {
	if _, err := os.Stat(filepath.Join(dir, "initdb")); err != nil {
		return 0
	}
	out, err := exec.Command(filepath.Join(dir, "postgres"), "--version").Output()
	if err != nil {
		return 0
	}
	var major int
	_, _ = fmt.Sscanf(string(out), "postgres (PostgreSQL) %d", &major) // else 0
	return major
}

// Server is one PostgreSQL server. Its methods are not for concurrent use.
type Server struct {
	BinDir   string
	Dir      string // holds data/, log and the socket
	Port     int    // on 127.0.0.1
	Settings map[string]string
	// Wear, if not nil, has Init make an old server instead of a new one.
	Wear *Wear
	// Spawn starts the server's process; nil means (*exec.Cmd).Start.
	Spawn func(*exec.Cmd) error
	// AnswerWithin bounds how long a started server may be silent; 0 means a minute. One
	// that says that it starts up or recovers is waited for as long as the context allows.
	AnswerWithin time.Duration
	// Recovering, if not nil, is told what such a server says, again and again.
	Recovering func(says string)
}

// notReady is the SQLSTATE of a server that starts up, recovers or shuts down.
const notReady = "57P03"

// DSN returns a URL of the superuser postgres to database db.
func (s *Server) DSN(db string) string {
	u := url.URL{Scheme: "postgres", User: url.User("postgres"), Host: fmt.Sprintf("127.0.0.1:%d", s.Port), Path: "/" + db}
	return u.String()
}

// SocketDir returns the directory of the server's unix socket. It is empty if its path
// would be longer than an address can be, or is none that PostgreSQL's setting can name.
func (s *Server) SocketDir() string {
	if len(filepath.Join(s.Dir, ".s.PGSQL.65535")) > 107 || strings.ContainsAny(s.Dir, `," `) {
		return ""
	}
	return s.Dir
}

// DataDir returns the server's data directory.
func (s *Server) DataDir() string { return filepath.Join(s.Dir, "data") }

// LogFile returns where the server logs.
func (s *Server) LogFile() string { return filepath.Join(s.Dir, "postgres.log") }

// Init makes the data directory, once: a second call does nothing. Its
// directory and every one above it must be enterable by user postgres when root
// calls.
func (s *Server) Init(ctx context.Context) error {
	if _, err := os.Stat(filepath.Join(s.DataDir(), "PG_VERSION")); err == nil {
		return nil
	}
	if err := s.makeDir(); err != nil {
		return err
	}
	if err := os.RemoveAll(s.DataDir()); err != nil { // half-made by an initdb that was killed
		return err
	}
	return s.makeDataDir(ctx)
}

// InitFrom makes the data directory of a standby of another server, which runs.
func (s *Server) InitFrom(ctx context.Context, primary *Server) error {
	if err := s.makeDir(); err != nil {
		return err
	}
	if err := s.Run(ctx, "pg_basebackup", "-D", s.DataDir(), "-d", primary.DSN("postgres"), "-X", "stream", "-c", "fast"); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(s.DataDir(), "standby.signal"), nil, 0o644)
}

// makeDir makes the directory above the data directory, for the server's user.
func (s *Server) makeDir() error {
	if err := os.MkdirAll(s.Dir, 0o755); err != nil {
		return err
	}
	cred, err := credential()
	if err != nil || cred == nil {
		return err
	}
	return os.Chown(s.Dir, int(cred.Uid), int(cred.Gid))
}

// Run runs one of PostgreSQL's programs as the user that the server runs as.
func (s *Server) Run(ctx context.Context, program string, args ...string) error {
	return s.run(ctx, "", program, args...)
}

func (s *Server) run(ctx context.Context, input, program string, args ...string) error {
	cred, err := credential()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, filepath.Join(s.BinDir, program), args...)
	cmd.Dir, cmd.Stdin = s.Dir, strings.NewReader(input)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: cred}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s for %s: %w\n%s", program, s.Dir, err, out)
	}
	return nil
}

// Start runs the server in the background, detached from the caller's session,
// and returns when it answers. It returns the postmaster's pid.
func (s *Server) Start(ctx context.Context) (int, error) {
	if pid, ok := s.Running(); ok {
		return pid, nil
	}
	pid, err := s.start(ctx)
	if err != nil && leftByRollback.MatchString(err.Error()) {
		return s.start(ctx)
	}
	return pid, err
}

// leftByRollback matches the end of a recovery that has met the file of an unlogged table whose creation was rolled
// back just before the crash. That is a fault of PostgreSQL, and its next recovery removes the file.
var leftByRollback = regexp.MustCompile(`FATAL: +could not create file "base/\d+/\d+": File exists`)

func (s *Server) start(ctx context.Context) (int, error) {
	if err := s.writeDefaults(); err != nil {
		return 0, err
	}
	args, err := s.arguments()
	if err != nil {
		return 0, err
	}
	logFile, err := os.OpenFile(s.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return 0, err
	}
	defer logFile.Close()
	before, err := logFile.Seek(0, io.SeekEnd)
	if err != nil {
		return 0, err
	}
	cred, err := credential()
	if err != nil {
		return 0, err
	}
	cmd := exec.Command(filepath.Join(s.BinDir, "postgres"), args...)
	cmd.Dir = s.Dir
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: cred, Setsid: true}
	spawn := (*exec.Cmd).Start
	if s.Spawn != nil {
		spawn = func(cmd *exec.Cmd) error { return s.Spawn(cmd) }
	}
	if err := spawn(cmd); err != nil {
		return 0, fmt.Errorf("start postgres: %w", err)
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }() // reaps the child whenever it ends, in this process's lifetime
	begun := time.Now()
	heard, state := begun, "does not answer"
	for {
		conn, err := pgx.Connect(ctx, s.DSN("postgres")+"?connect_timeout=2")
		if err == nil {
			conn.Close(ctx)
			return cmd.Process.Pid, nil
		}
		if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && refusal.Code == notReady {
			heard, state = time.Now(), "is not ready, and goes on starting: "+refusal.Message
			if s.Recovering != nil {
				s.Recovering(refusal.Message)
			}
		}
		if silent := time.Since(heard); silent > cmp.Or(s.AnswerWithin, time.Minute) {
			return 0, fmt.Errorf("postgres on port %d has not answered for %v\n%s", s.Port, silent.Round(time.Second), tail(s.LogFile(), before))
		}
		select {
		case err := <-exited:
			return 0, fmt.Errorf("postgres on port %d ended at start: %v\n%s", s.Port, err, tail(s.LogFile(), before))
		case <-ctx.Done():
			return 0, fmt.Errorf("postgres on port %d %s: %w\n%s", s.Port, state, ctx.Err(), tail(s.LogFile(), before))
		// Less often with time, since the server logs every try.
		case <-time.After(min(max(20*time.Millisecond, time.Since(begun)/10), time.Second)):
		}
	}
}

// Running returns the postmaster's pid if it runs.
func (s *Server) Running() (int, bool) {
	b, err := os.ReadFile(filepath.Join(s.DataDir(), "postmaster.pid"))
	if err != nil {
		return 0, false
	}
	first, _, _ := bytes.Cut(b, []byte("\n"))
	pid, err := strconv.Atoi(string(first))
	if err != nil || syscall.Kill(pid, 0) != nil {
		return 0, false
	}
	// The pid may have been handed to another process since.
	cmdline, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil || !bytes.Contains(cmdline, []byte(s.DataDir())) {
		return 0, false
	}
	return pid, true
}

// Stop ends the server by signal (SIGTERM smart, SIGINT fast, SIGQUIT
// immediate) and waits until it is gone.
func (s *Server) Stop(ctx context.Context, sig syscall.Signal) error {
	pid, ok := s.Running()
	if !ok {
		return nil
	}
	if err := syscall.Kill(pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return waitGone(ctx, []int{pid})
}

// Kill ends the postmaster and every backend with SIGKILL, as a crash of the
// machine would, and waits until all are gone. It also ends backends that
// outlived their postmaster.
func (s *Server) Kill(ctx context.Context) error {
	// Stop the postmaster first so that it cannot start another child.
	if pid, ok := s.Running(); ok {
		_ = syscall.Kill(pid, syscall.SIGSTOP)
	}
	pids := s.processes()
	for _, p := range pids {
		_ = syscall.Kill(p, syscall.SIGKILL)
	}
	return waitGone(ctx, pids)
}

// Pause stops the postmaster and every backend with SIGSTOP and returns when
// all stand still.
func (s *Server) Pause(ctx context.Context) error {
	pid, ok := s.Running()
	if !ok {
		return errors.New("PostgreSQL is not running")
	}
	_ = syscall.Kill(pid, syscall.SIGSTOP) // first, so that no child is added
	if err := waitFor(ctx, []int{pid}, stoppedOrGone, "run on"); err != nil {
		return err
	}
	pids := s.processes()
	for _, p := range pids {
		_ = syscall.Kill(p, syscall.SIGSTOP)
	}
	return waitFor(ctx, pids, stoppedOrGone, "run on")
}

// Resume undoes Pause.
func (s *Server) Resume() error {
	for _, p := range s.processes() {
		if err := syscall.Kill(p, syscall.SIGCONT); err != nil && !errors.Is(err, syscall.ESRCH) {
			return err
		}
	}
	return nil
}

// Paused reports whether the postmaster stands still.
func (s *Server) Paused() bool {
	pid, ok := s.Running()
	return ok && state(pid) == 'T'
}

// processes returns every process of the server: those that work in its data
// directory, as the postmaster and all its children do, or still in the one
// they were started in.
func (s *Server) processes() []int {
	dir, err := filepath.EvalSymlinks(s.Dir)
	if err != nil {
		return nil
	}
	data := filepath.Join(dir, filepath.Base(s.DataDir()))
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	var pids []int
	for _, link := range links {
		if at, err := os.Readlink(link); err != nil || at != dir && at != data {
			continue
		}
		pid, err := strconv.Atoi(filepath.Base(filepath.Dir(link)))
		if err != nil || !isPostgres(pid) {
			continue // a shell that somebody opened there, say
		}
		pids = append(pids, pid)
	}
	return pids
}

// isPostgres tells by the name the kernel has, since a backend rewrites its
// command line.
func isPostgres(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	name := strings.TrimSpace(string(b))
	return err == nil && (name == "postgres" || name == "initdb")
}

// Children returns the pids of the direct children of pid.
func Children(pid int) []int {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
	if err != nil {
		return nil
	}
	var pids []int
	for f := range strings.FieldsSeq(string(b)) {
		if n, err := strconv.Atoi(f); err == nil {
			pids = append(pids, n)
		}
	}
	return pids
}

func waitGone(ctx context.Context, pids []int) error {
	return waitFor(ctx, pids, func(pid int) bool { s := state(pid); return s == 0 || s == 'Z' }, "still run")
}

func stoppedOrGone(pid int) bool {
	s := state(pid)
	return s == 0 || s == 'Z' || s == 'T'
}

// waitFor waits until all of pids are as asked.
func waitFor(ctx context.Context, pids []int, as func(pid int) bool, complaint string) error {
	for {
		for len(pids) > 0 && as(pids[0]) { // to look at thousands each time would keep a processor busy
			pids = pids[1:]
		}
		if len(pids) == 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%d postgres processes %s: %w", len(slices.DeleteFunc(slices.Clone(pids), as)), complaint, ctx.Err())
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// state returns the kernel's letter for what a process is doing (Z a zombie, T
// stopped), 0 if there is none of that pid.
func state(pid int) byte {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0
	}
	i := bytes.LastIndexByte(b, ')')
	if i < 0 || i+2 >= len(b) {
		return 0
	}
	return b[i+2]
}

// credential is that of user postgres when the caller is root, else nil.
func credential() (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, fmt.Errorf("as root the servers run as user postgres: %w (create it: useradd --system postgres)", err)
	}
	uid, err := strconv.ParseUint(u.Uid, 10, 32)
	if err != nil {
		return nil, err
	}
	gid, err := strconv.ParseUint(u.Gid, 10, 32)
	if err != nil {
		return nil, err
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

// tail returns the end of what a log got behind an offset, and names the file.
func tail(file string, from int64) string {
	b, _ := os.ReadFile(file)
	b = b[min(from, int64(len(b))):]
	if len(b) > 2000 {
		b = b[len(b)-2000:]
	}
	return file + " ends with:\n" + string(b)
}
