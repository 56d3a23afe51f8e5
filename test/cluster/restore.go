package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Spare starts a server that is no region's, with PostgreSQL's own wal_level.
func Spare(t testing.TB) *postgres.Server {
	t.Helper()
	return postgrestest.Start(t, map[string]string{"wal_level": "replica"})
}

// FromArchive returns a command of quorate, such as restore, with the flags for the cluster's archive.
func (c *Cluster) FromArchive(ctx context.Context, args ...string) *exec.Cmd {
	s := c.BackupSource()
	return exec.CommandContext(ctx, Daemon(c.t), append(args, "--from", s.From, "--identity", s.IdentityFile, "--ca", s.CAFile)...)
}

// Restore runs quorate restore, and returns all that it has printed.
func (c *Cluster) Restore(into string, flags ...string) (string, error) {
	return c.RestoreLongLog(0, into, flags...)
}

// RestoreLongLog is Restore for a log that took so long to write. Its replay may take as long again.
func (c *Cluster) RestoreLongLog(written time.Duration, into string, flags ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute+written)
	defer cancel()
	out, err := c.FromArchive(ctx, append([]string{"restore", "--into", into}, flags...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("quorate restore %v: %w: %s", flags, err, bytes.TrimSpace(out))
	}
	return string(out), err
}

// installed is what Quorate gives tables without a key.
var installed = regexp.MustCompile(`(?m)^ALTER TABLE ONLY .* REPLICA IDENTITY FULL;\n`)

// State is the rows of a database as text, its schema with owners and grants, and the server's roles.
type State map[string]string

// StateOf reads a database in which nobody writes. It leaves out what Quorate adds to the schema.
func StateOf(ctx context.Context, dsn string) (State, error) {
	s, err := stateOf(ctx, dsn)
	if err == nil {
		s["the schema"] = sortGrants(installed.ReplaceAllString(s["the schema"], ""))
	}
	return s, err
}

// Compare returns nil if two states are equal.
func (want State) Compare(got State) error { return compareStates(want, got) }

// Differences returns nil if a restored database has this state. The server's roles count only if
// they were restored.
func (want State) Differences(ctx context.Context, dsn string, roles bool) error {
	got, err := StateOf(ctx, dsn)
	if err != nil {
		return err
	}
	if !roles {
		got["the roles"] = want["the roles"]
	}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	var plain bool
	err = conn.QueryRow(ctx, `SELECT NOT EXISTS (SELECT FROM pg_namespace WHERE nspname IN ('quorate', 'quorate_fence'))
		AND NOT EXISTS (SELECT FROM pg_replication_origin) AND current_setting('transaction_read_only') = 'off'`).Scan(&plain)
	if err == nil && !plain {
		err = errors.New("it is no plain database")
	}
	return errors.Join(err, compareStates(want, got))
}
