package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path"
	"strconv"
	"strings"
	"syscall"
	"time"

	"quorate/replication/preflight"
	"quorate/sidecar/host/config"
)

const startHelp = `With --start, as root, the command does the rest too, and prints each step: it creates the
database if the server has none, makes the settings that the server lacks, RESTARTS the
server if one of them needs that, writes ` + usualFile + `, and enables and starts
the systemd unit.

--instance sets up a further cluster on this machine, beside a server of its own, which --dsn
names. Its unit is quorate@NAME, its file is in /etc/quorate-instances/NAME, and its state in
/var/lib/quorate-instances/NAME. It takes the five ports after its peer port: with 7480,
paxosctl asks at 7481, and applications connect to 7484 and 7485.`

// serviceUser is the user of the systemd unit.
const serviceUser = "postgres"

func serviceIDs() (uid, gid int, err error) {
	u, err := user.Lookup(serviceUser)
	if err != nil {
		return 0, 0, fmt.Errorf("%w: install PostgreSQL or, for a witness or a gateway, run useradd --system %s", err, serviceUser)
	}
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	return uid, gid, errors.Join(uidErr, gidErr)
}

// asServiceUser runs f as the sidecar's user, whom PostgreSQL's peer authentication lets in.
func asServiceUser(f func() error) error {
	uid, _, err := serviceIDs()
	if err != nil {
		return err
	}
	if err := syscall.Seteuid(uid); err != nil {
		return err
	}
	err = f()
	return errors.Join(err, syscall.Seteuid(0))
}

// serviceWithin bounds the wait for PostgreSQL or the sidecar after systemd has started it.
const serviceWithin = time.Minute

// prepareServer makes the settings that the server cannot be used without, and returns what it
// still lacks.
func (in *initial) prepareServer(ctx context.Context, log io.Writer, database string) (lacking []preflight.Problem, err error) {
	ask := func() error {
		return asServiceUser(func() (err error) {
			lacking, err = in.ask(ctx, log, database)
			return err
		})
	}
	if err := ask(); err != nil {
		return nil, err
	}
	var statements, advised []string
	restart := false
	for _, p := range lacking {
		statement, then, _ := strings.Cut(p.Mend, ", then ")
		switch {
		case !p.Fatal:
			// More slots and origins cost nothing. max_connections does, and must be the same in all regions.
			if strings.HasPrefix(statement, "ALTER SYSTEM SET max_replication_slots ") || strings.HasPrefix(statement, "ALTER SYSTEM SET max_active_replication_origins ") {
				advised = append(advised, statement)
			}
		case !strings.HasPrefix(statement, "ALTER SYSTEM SET "):
			return lacking, nil // a restart would not help yet
		default:
			statements, restart = append(statements, statement), restart || strings.Contains(then, "restart")
		}
	}
	if len(statements) == 0 {
		return lacking, nil
	}
	if restart { // advice alone is not worth one
		statements = append(statements, advised...)
	}
	var unit string
	err = asServiceUser(func() error {
		conn, err := openForInit(ctx, in.dsn)
		if err != nil {
			return err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		for _, statement := range append(statements, "SELECT pg_reload_conf()") {
			fmt.Fprintln(log, statement+";")
			if _, err := conn.Exec(ctx, statement); err != nil {
				return err
			}
		}
		if restart {
			var cgroups string
			if err := conn.QueryRow(ctx, "SELECT pg_read_file('/proc/self/cgroup', 0, 65536)").Scan(&cgroups); err != nil {
				return err
			}
			unit = postgresUnit(cgroups)
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case restart && unit == "":
		return nil, fmt.Errorf("%w: it does not run as a systemd unit of its own: restart it, and repeat this command", errUnfit)
	case restart:
		if err := systemctl(ctx, log, "restart", unit); err != nil {
			return nil, err
		}
	}
	err = retry(ctx, ask)
	return lacking, err
}

// postgresUnit returns the systemd unit of a server with this /proc/self/cgroup; empty if it has
// none. A server that was started by hand is in the unit of something else.
func postgresUnit(cgroups string) string {
	for line := range strings.Lines(cgroups) {
		if unit := path.Base(strings.TrimSpace(line)); strings.HasPrefix(unit, "postgres") && strings.HasSuffix(unit, ".service") {
			return unit
		}
	}
	return ""
}

// startSidecar gives the files to the sidecar's user, and returns when the sidecar listens.
func (in *initial) startSidecar(ctx context.Context, log io.Writer) error {
	uid, gid, err := serviceIDs()
	if err != nil {
		return err
	}
	owned := []string{in.out}
	if in.tls == in.certificateFiles() {
		owned = append(owned, in.tls.CA, in.tls.Cert, in.tls.Key)
	}
	if in.creates() {
		owned = append(owned, in.dataDir)
	}
	for _, file := range owned {
		if err := os.Chown(file, uid, gid); err != nil {
			return err
		}
	}
	cfg, err := config.Load(in.out)
	if err != nil {
		return err
	}
	if err := systemctl(ctx, log, "enable", "--quiet", "--now", in.at.Unit()); err != nil {
		return err
	}
	err = retry(ctx, func() error {
		conn, err := net.DialTimeout("tcp", cfg.Listen.Admin, time.Second)
		if err != nil {
			return fmt.Errorf("the sidecar does not listen: %w: see journalctl -u quorate", err)
		}
		return conn.Close()
	})
	if err == nil {
		_, err = fmt.Fprintf(log, "-- the sidecar of region %s runs\n", in.region)
	}
	return err
}

func systemctl(ctx context.Context, log io.Writer, args ...string) error {
	fmt.Fprintln(log, "-- systemctl", strings.Join(args, " "))
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// retry calls f until it succeeds, for serviceWithin at most.
func retry(ctx context.Context, f func() error) error {
	for end := time.Now().Add(serviceWithin); ; time.Sleep(200 * time.Millisecond) {
		if err := f(); err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
	}
}
