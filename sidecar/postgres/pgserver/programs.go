package pgserver

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgversion"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
)

// verdictWithin bounds the wait of BinDir for the probe of the programs. Replay may wait for its caller.
const verdictWithin = time.Second

// BinDir returns the directory of PostgreSQL's programs for the server's version. It returns a
// *ProgramsError if they are missing or have failed their probe. A probe that has no verdict yet
// refuses nothing: package snapshot also checks what the programs write whenever it reads that.
func (db *Server) BinDir(ctx context.Context) (string, error) {
	probe, err := db.probePrograms(ctx)
	if err != nil {
		return "", err
	}
	select {
	case <-probe.done:
		if failed, ok := errors.AsType[*ProgramsError](probe.err); ok {
			return "", failed
		}
		return probe.dir, nil
	case <-time.After(verdictWithin):
	case <-ctx.Done():
	}
	if probe.earlier != nil {
		return "", probe.earlier
	}
	return probe.dir, nil
}

// ProgramsError: this machine has no pg_dump and pg_restore that serve for the server, and without
// them the region can neither be seeded nor seed others.
type ProgramsError struct {
	Problem string
	Major   int // of the server
}

func (e *ProgramsError) Error() string { return e.Problem + ": " + e.Fix() }

// Fix is a command that helps.
func (e *ProgramsError) Fix() string {
	return fixes.InstallPrograms.Text(fmt.Sprint(e.Major))
}

// Programs returns the directory of PostgreSQL's programs for the version of conn's server: a
// newer pg_dump writes settings that an older server refuses, and an older one refuses the
// server. Where region.yaml names no directory, the server's own comes first, because even an older
// minor release may write what others refuse: 15.18 dumps the column option pg_attver of 15.20.
// Then comes Debian's, and last the PATH, which may still lead to the version before an upgrade.
func Programs(ctx context.Context, conn *pgx.Conn, p config.Postgres) (string, error) {
	var number int
	var own string
	err := conn.QueryRow(ctx, "SELECT current_setting('server_version_num')::int, (SELECT setting FROM pg_catalog.pg_config WHERE name = 'BINDIR')").Scan(&number, &own)
	if err != nil {
		return "", fmt.Errorf("read the server's version: %w", err)
	}
	major := number / 10000
	name := p.Binary("pg_dump", major)
	if beside := filepath.Join(own, "pg_dump"); p.BinDir == "" && filepath.IsAbs(own) {
		// The server may be another machine's, whose directory holds another version here.
		if version, err := versionOf(ctx, beside); err == nil && (pgversion.Major(version) == major || !filepath.IsAbs(name)) {
			name = beside
		}
	}
	program, err := exec.LookPath(name)
	if err != nil {
		return "", &ProgramsError{fmt.Sprintf("%s of PostgreSQL %d not found", name, major), major}
	}
	version, err := versionOf(ctx, program)
	if err != nil {
		return "", err
	}
	if version != "" && pgversion.Major(version) < major {
		return "", &ProgramsError{fmt.Sprintf("%s has version %s, and refuses a server of PostgreSQL %d", program, version, major), major}
	}
	return filepath.Dir(program), nil
}

// versionOf returns the version of a pg_dump; empty if it does not tell it in the usual words.
func versionOf(ctx context.Context, program string) (version string, err error) {
	out, err := exec.CommandContext(ctx, program, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("%s --version: %w", program, err)
	}
	_, _ = fmt.Sscanf(string(out), "pg_dump (PostgreSQL) %s", &version)
	return version, nil
}
