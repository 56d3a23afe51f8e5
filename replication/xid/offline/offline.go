// Package offline sets the counter of transaction ids of a new server, while that is stopped. To use up
// as many ids as an old server has takes hours for each billion.
//
// pg_resetwal sets the counter, but a row whose id falls more than 2^31 behind becomes invisible. So the
// counter moves in steps, and all rows are frozen before each step and after the last.
//
// What is always true:
//
//   - The server is usable after each step, so an interrupted run can be repeated.
//   - The counter never goes back, and never beyond its goal.
//   - Nothing is changed in a server that has tables, replication slots or a primary. pg_resetwal
//     breaks the chain of the WAL, which standbys and archives would need.
package offline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
)

const (
	// pageIDs is how many ids a page of the commit log has, with blocks of up to 32 kB. The server reads the
	// page of the next id at its start, unless that id begins a page, so the counter is only set to such ids.
	pageIDs = 1 << 17
	stepMax = 1 << 30
)

// Server is a stopped server.
type Server struct {
	DataDir string
	BinDir  string // empty: that of the program which has last run the server
}

// Worthwhile reports whether a counter is so far behind its goal that a restart is quicker than using ids up.
func Worthwhile(next, goal uint64) bool { return goal > next+10_000_000 }

// Advance moves the counter to less than 262 144 ids below goal, and returns the id that the server assigns next.
func (s Server) Advance(ctx context.Context, goal uint64) (next uint64, err error) {
	r, err := s.open()
	if err != nil {
		return 0, err
	}
	if next, err = r.next(ctx); err != nil || pageStart(goal) <= next {
		return next, err
	}
	databases, err := r.emptyDatabases(ctx)
	for err == nil {
		for _, name := range databases {
			if _, err := r.sql(ctx, name, "VACUUM (FREEZE)"); err != nil {
				return next, fmt.Errorf("freeze database %s: %w", name, err)
			}
		}
		if next, err = r.next(ctx); err != nil || pageStart(goal) <= next {
			break
		}
		err = r.set(ctx, next, pageStart(min(goal, next+stepMax)))
	}
	return next, err
}

// pageStart returns the last id up to this one that begins a page, and is a normal one.
func pageStart(id uint64) uint64 {
	if id -= id % pageIDs; id > 0 && uint32(id) == 0 {
		id -= pageIDs
	}
	return id
}

// runner runs PostgreSQL's programs as the owner of a data directory.
type runner struct {
	Server
	user *syscall.Credential // nil: this process is that owner
}

func (s Server) open() (r *runner, err error) {
	if s.DataDir, err = filepath.Abs(s.DataDir); err != nil {
		return nil, err
	}
	info, err := os.Stat(filepath.Join(s.DataDir, "PG_VERSION"))
	if err != nil {
		return nil, fmt.Errorf("%s is no data directory of PostgreSQL that this user can read: %w", s.DataDir, err)
	}
	r = &runner{Server: s}
	if owner := info.Sys().(*syscall.Stat_t); os.Geteuid() == 0 {
		r.user = &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}
	}
	for file, refusal := range map[string]string{"postmaster.pid": "the server runs, or has crashed: stop it first", "standby.signal": "the server is a standby",
		"recovery.signal": "the server is being recovered"} {
		if _, err := os.Lstat(filepath.Join(s.DataDir, file)); err == nil {
			return nil, errors.New(refusal)
		}
	}
	if slots, err := os.ReadDir(filepath.Join(s.DataDir, "pg_replslot")); err != nil || len(slots) > 0 {
		return nil, errors.Join(err, errors.New("the server has replication slots, so it is in use: only a new server's counter can be set"))
	}
	if r.BinDir == "" {
		started, _ := os.ReadFile(filepath.Join(s.DataDir, "postmaster.opts"))
		program, _, _ := strings.Cut(strings.TrimSpace(string(started)), ` "`)
		if !filepath.IsAbs(program) {
			return nil, errors.New("the directory of the server's programs is not known: name it with --bin-dir")
		}
		r.BinDir = filepath.Dir(program)
	}
	return r, nil
}

func (r *runner) run(ctx context.Context, input, program string, args ...string) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// A program that is killed would leave the server in need of a recovery, and each ends within seconds.
	cmd := exec.Command(filepath.Join(r.BinDir, program), args...)
	var said bytes.Buffer
	cmd.Dir, cmd.Env, cmd.Stdin, cmd.Stderr = r.DataDir, append(os.Environ(), "LC_ALL=C"), strings.NewReader(input), &said
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: r.user, Setpgid: true}
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", program, err, bytes.TrimSpace(said.Bytes()))
	}
	return out, nil
}

// sql runs one line in single-user mode, in which template0 can be frozen too. The server's own
// configuration may be elsewhere, and is not needed.
func (r *runner) sql(ctx context.Context, database, line string) ([]byte, error) {
	return r.run(ctx, line+"\n", "postgres", "--single", "-D", r.DataDir, "-c", "config_file=/dev/null", "-c", "exit_on_error=on",
		"-c", "shared_preload_libraries=", "-c", "default_transaction_read_only=off", "--", database)
}

var nextID = regexp.MustCompile(`NextXID:\s+(\d+):(\d+)`)

func (r *runner) next(ctx context.Context) (uint64, error) {
	out, err := r.run(ctx, "", "pg_controldata", "-D", r.DataDir)
	if err != nil {
		return 0, err
	}
	m := nextID.FindSubmatch(out)
	if m == nil {
		return 0, errors.New("pg_controldata does not show the next transaction id")
	}
	epoch, epochErr := strconv.ParseUint(string(m[1]), 10, 32)
	id, idErr := strconv.ParseUint(string(m[2]), 10, 32)
	return epoch<<32 | id, errors.Join(epochErr, idErr)
}

// set moves the counter of a server in which nothing older than frozen is left.
func (r *runner) set(ctx context.Context, frozen, to uint64) error {
	_, err := r.run(ctx, "", "pg_resetwal", "-e", fmt.Sprint(to>>32), "-x", fmt.Sprint(uint32(to)), "-u", fmt.Sprint(uint32(frozen)), "-D", r.DataDir)
	return err
}

// The names are written in hexadecimal, so that no name can be taken for another line of the output.
var listedDatabase = regexp.MustCompile(`database = "([0-9a-f]+)"`)

// emptyDatabases returns all databases, or an error if one has a table.
func (r *runner) emptyDatabases(ctx context.Context) (names []string, err error) {
	out, err := r.sql(ctx, "template1", "SELECT encode(namesend(datname), 'hex') AS database FROM pg_database")
	if err != nil {
		return nil, err
	}
	for _, m := range listedDatabase.FindAllSubmatch(out, -1) {
		var name string
		if _, err := fmt.Sscanf(string(m[1]), "%x", &name); err != nil {
			return nil, err
		}
		_, err := r.sql(ctx, name, `DO $$ BEGIN IF EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'm')) THEN `+
			`RAISE 'it has tables, and only a new server''s counter can be set'; END IF; END $$`)
		if err != nil {
			return nil, fmt.Errorf("database %s: %w", name, err)
		}
		names = append(names, name)
	}
	if len(names) == 0 {
		return nil, errors.New("the server in single-user mode does not list its databases")
	}
	return names, nil
}
