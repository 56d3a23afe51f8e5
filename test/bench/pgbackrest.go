package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

const pgBackRestConfig = `[global]
repo1-path=%[1]s/repository
repo1-cipher-type=aes-256-cbc
repo1-cipher-pass=benchmark
repo1-retention-full=1
lock-path=%[1]s/locks
spool-path=%[1]s/spool
log-level-file=off
compress-type=zst
process-max=%[2]s
start-fast=y

[bench]
pg1-path=%[3]s
pg1-port=%[4]d
pg1-socket-path=%[5]s
pg1-user=postgres
`

// startAlone starts a server without standbys as the primary of q. The function, if there is one,
// runs before the start.
func (r *backupRun) startAlone(ctx context.Context, q *quorumCommit, name string, prepare func() error) (err error) {
	if q.primary, err = q.server(r.dir, name, r.pgBin); err != nil {
		return err
	}
	maps.Copy(q.primary.Settings, backupSettings())
	q.primary.Settings["wal_level"] = "replica"
	if err = q.primary.Init(ctx); err == nil && prepare != nil {
		err = prepare()
	}
	if err == nil {
		_, err = q.primary.Start(ctx)
	}
	return err
}

// pgBackRest backs up and restores a single server. It also returns the time of an incremental backup.
func (r *backupRun) pgBackRest(ctx context.Context) (c backupCosts, incremental time.Duration, err error) {
	r.progress("  pgBackRest")
	program, err := exec.LookPath("pgbackrest")
	if err != nil {
		return c, 0, fmt.Errorf("%w: run deploy/setup.sh pgbackrest", err)
	}
	q, dir := &quorumCommit{spawn: newChildren()}, filepath.Join(r.dir, "pgbackrest")
	defer func() {
		q.stop()
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	config := filepath.Join(dir, "pgbackrest.conf")
	err = r.startAlone(ctx, q, "pgbackrest", func() error {
		s := q.primary
		s.Settings["archive_mode"], s.Settings["archive_command"] = "on", fmt.Sprintf("%s --config=%s --stanza=bench archive-push %%p", program, config)
		return os.WriteFile(config, fmt.Appendf(nil, pgBackRestConfig, dir, backupJobs, s.DataDir(), s.Port, s.SocketDir()), 0o644)
	})
	if err != nil {
		return c, 0, err
	}
	server, dsn := q.primary, q.primary.DSN(benchDatabase)
	run := func(args ...string) error {
		asItsUser := *server
		asItsUser.BinDir = filepath.Dir(program)
		return asItsUser.Run(ctx, "pgbackrest", append([]string{"--config=" + config, "--stanza=bench"}, args...)...)
	}
	full := func() error { return run("--type=full", "backup") }
	archived := func() error { return run("--archive-timeout=3600", "check") }
	if err := errors.Join(run("stanza-create"), exec1(ctx, server.DSN("postgres"), "CREATE DATABASE "+benchDatabase)); err != nil {
		return c, 0, err
	}
	if err := errors.Join(r.fill(ctx, dsn), exec1(ctx, dsn, "CHECKPOINT"), archived()); err != nil {
		return c, 0, err
	}
	if err := r.latencies(ctx, dsn, &c, full); err != nil {
		return c, 0, err
	}
	c.backup, err = timed(func() error { return run("--type=full", "--no-expire-auto", "backup") })
	if err = errors.Join(err, run("expire"), archived()); err != nil {
		return c, 0, err
	}
	if c.backupBytes, err = bytesUnder(filepath.Join(dir, "repository", "backup")); err != nil {
		return c, 0, err
	}
	label, err := os.Readlink(filepath.Join(dir, "repository", "backup", "bench", "latest"))
	if err != nil {
		return c, 0, err
	}
	log := filepath.Join(dir, "repository", "archive")
	before, err := bytesUnder(log)
	if err = errors.Join(err, write(ctx, dsn, r.backlog(), 1), archived()); err != nil {
		return c, 0, err
	}
	after, err := bytesUnder(log)
	if c.logBytes = after - before; err != nil {
		return c, 0, err
	}
	if incremental, err = timed(func() error { return run("--type=incr", "backup") }); err != nil {
		return c, 0, err
	}
	server.Settings["archive_mode"] = "off"
	restore := func(flags ...string) (time.Duration, error) {
		if err := errors.Join(server.Stop(ctx, syscall.SIGQUIT), os.RemoveAll(server.DataDir())); err != nil {
			return 0, err
		}
		return timed(func() error {
			if err := run(append(flags, "--set="+filepath.Base(label), "restore")...); err != nil {
				return err
			}
			if _, err := server.Start(ctx); err != nil {
				return err
			}
			return await(ctx, 2*time.Hour, "the end of recovery", func() error { return exec1(ctx, dsn, "DO $$ BEGIN ASSERT NOT pg_is_in_recovery(); END $$") })
		})
	}
	if c.restore, err = restore("--type=immediate", "--target-action=promote"); err != nil {
		return c, 0, err
	}
	if c.restoreLog, err = restore(); err != nil {
		return c, 0, err
	}
	return c, incremental, r.hasBacklog(ctx, dsn)
}
