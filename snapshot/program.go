package snapshot

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"quorate/replication/pgsession"
)

// niceZero is what the system call returns for the usual priority; more is a higher one.
const niceZero = 20

// program is one of PostgreSQL's programs, prepared to work on a database.
type program struct {
	*exec.Cmd
	said     *tailBuffer // the end of its standard error
	database *pgconn.Config
}

// newProgram prepares a program for the database of a connection string, with all its
// connection settings. They are passed in a file and in the environment, because every
// user on the machine can read the arguments.
func newProgram(ctx context.Context, binDir, name, connString string, settings map[string]string, args ...string) (*program, error) {
	cfg, err := pgx.ParseConfig(connString)
	if err != nil {
		return nil, fmt.Errorf("connection string: %w", err)
	}
	written, err := connectionSettings(connString)
	if err != nil {
		return nil, err
	}
	service := map[string]string{"host": cfg.Host, "port": fmt.Sprint(cfg.Port), "user": cfg.User, "dbname": cfg.Database}
	if cfg.Password != "" {
		service["password"] = cfg.Password
	}
	for _, k := range serviceKeys {
		if v := written[k]; v != "" {
			service[k] = v
		}
	}
	file, err := serviceFile(service)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, filepath.Join(binDir, name), args...)
	cmd.ExtraFiles = []*os.File{file}
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "LC_") && !strings.HasPrefix(kv, "LANG") && (!strings.HasPrefix(kv, "PG") || isConnectionVariable(kv)) {
			cmd.Env = append(cmd.Env, kv)
		}
	}
	for k, variable := range newerKeys {
		if v := written[k]; v != "" {
			cmd.Env = append(cmd.Env, variable+"="+v)
		}
	}
	// The first extra file is descriptor 3.
	cmd.Env = append(cmd.Env, "LC_ALL=C", "PGSERVICEFILE=/dev/fd/3", "PGSERVICE="+serviceName,
		"PGAPPNAME="+SessionName, "PGCLIENTENCODING=UTF8", "PGOPTIONS="+pgsession.ProgramOptions(ctx, &cfg.Config, settings)+pgsession.QuietOptions(&cfg.Config))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // not in the sidecar's, which may have a larger share of the processors
	p := &program{Cmd: cmd, said: &tailBuffer{}, database: &cfg.Config}
	cmd.Stderr = p.said
	return p, nil
}

// isConnectionVariable reports whether a variable of the sidecar's environment is one
// that pgx also uses and that determines how a connection is secured.
func isConnectionVariable(kv string) bool {
	name, _, _ := strings.Cut(kv, "=")
	return strings.HasPrefix(name, "PGSSL") || name == "PGPASSFILE" || name == "PGCHANNELBINDING" || name == "PGREQUIREAUTH"
}

// run runs the program. An error includes the program's messages.
func (p *program) run() error {
	ended := make(chan error)
	go func() {
		// The program takes over the priority of the thread that starts it, and may need
		// much of the processors. A thread cannot go back to a higher one: it ends here.
		runtime.LockOSThread()
		if usual, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil && usual > niceZero {
			_ = unix.Setpriority(unix.PRIO_PROCESS, 0, 0)
		}
		ended <- p.Run()
	}()
	if err := <-ended; err != nil {
		return fmt.Errorf("%w: %s", err, p.messages())
	}
	return nil
}

// messages returns the program's messages without the statements that pg_restore quotes
// after an error: they may contain passwords.
func (p *program) messages() string {
	name := filepath.Base(p.Path) + ": "
	var kept []string
	quotes := len(p.said.b) >= tailBytes // the beginning may be lost, and with it where a statement began
	for line := range strings.Lines(p.said.String()) {
		if strings.HasPrefix(line, name) {
			quotes = false
		} else if strings.HasPrefix(line, "Command was: ") {
			quotes = true
		}
		if !quotes {
			kept = append(kept, line)
		}
	}
	return strings.TrimSpace(strings.Join(kept, ""))
}

// output runs the program and returns what it wrote.
func (p *program) output() ([]byte, error) {
	out, err := p.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, p.messages())
	}
	return out, nil
}

// tailBuffer keeps the end of a program's output.
type tailBuffer struct{ b []byte }

const tailBytes = 4 << 10

func (t *tailBuffer) Write(p []byte) (int, error) {
	t.b = append(t.b, p...)
	if len(t.b) > 2*tailBytes {
		t.b = append(t.b[:0], t.b[len(t.b)-tailBytes:]...)
	}
	return len(p), nil
}

func (t *tailBuffer) String() string { return string(bytes.TrimSpace(t.b)) }
