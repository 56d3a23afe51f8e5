package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/ports"
)

// bouncer is a PgBouncer.
type bouncer struct {
	address  string
	cmd      *exec.Cmd
	file     string
	settings string // the lines of the section pgbouncer
}

func needBouncer() error {
	if _, err := exec.LookPath("pgbouncer"); err != nil {
		return errors.New("pgbouncer is missing: apt-get install pgbouncer")
	}
	return nil
}

func verifierOf(ctx context.Context, dsn, role string) (verifier string, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	err = conn.QueryRow(ctx, "SELECT rolpassword FROM pg_authid WHERE rolname = $1", role).Scan(&verifier)
	return verifier, err
}

// startBouncer starts a PgBouncer with further settings. secret is the user's password or its verifier.
func startBouncer(ctx context.Context, dir, host, serverPort string, user *url.Userinfo, secret, settings string) (*bouncer, error) {
	port, err := ports.Free()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	users := filepath.Join(dir, "users.txt")
	if err := os.WriteFile(users, fmt.Appendf(nil, "%q %q\n", user.Username(), secret), 0o644); err != nil {
		return nil, err
	}
	p := &bouncer{address: "127.0.0.1:" + strconv.Itoa(port), file: filepath.Join(dir, "pgbouncer.ini")}
	p.settings = fmt.Sprintf(`listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = scram-sha-256
auth_file = %s
max_client_conn = 1000
default_pool_size = 150
ignore_startup_parameters = extra_float_digits
log_connections = 0
log_disconnections = 0
%s
`, port, users, settings)
	if err := p.configure(host, serverPort); err != nil {
		return nil, err
	}
	args := []string{"-q", p.file}
	if os.Geteuid() == 0 {
		args = append([]string{"-u", "postgres"}, args...) // it refuses to run as root
	}
	p.cmd = exec.Command("pgbouncer", args...)
	p.cmd.Stderr = os.Stderr
	// Linux shares the processors out by session. Each sidecar has its own, so PgBouncer must not share that of the clients.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	if err := await(ctx, 10*time.Second, "PgBouncer to answer", func() error { return exec1(ctx, p.dsn(user), "SELECT 1") }); err != nil {
		p.stop()
		return nil, err
	}
	return p, nil
}

// configure writes the configuration, with the server's address.
func (p *bouncer) configure(host, port string) error {
	return os.WriteFile(p.file, fmt.Appendf(nil, "[databases]\n%s = host=%s port=%s\n[pgbouncer]\n%s", benchDatabase, host, port, p.settings), 0o644)
}

func (p *bouncer) dsn(user *url.Userinfo) string {
	u := url.URL{Scheme: "postgres", User: user, Host: p.address, Path: "/" + benchDatabase, RawQuery: "sslmode=disable"}
	return u.String()
}

func (p *bouncer) stop() {
	_ = p.cmd.Process.Kill() // an error: it has ended
	_ = p.cmd.Wait()
}
