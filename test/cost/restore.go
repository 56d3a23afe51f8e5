package main

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"quorate/backup"
	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
)

// restorer restores the backups of a sandbox into a plain server.
type restorer struct {
	dir, program string
	source       backup.Source
	server       postgres.Server
}

// startRestorer waits for an image, so that each restore replays all that the sandbox commits from now on.
func startRestorer(ctx context.Context, dir, program string) (*restorer, error) {
	description, err := sandbox.Load(dir)
	if err != nil {
		return nil, err
	}
	r := &restorer{dir: dir, program: program, source: description.BackupSource(dir)}
	r.server.Dir, r.server.Settings = filepath.Join(description.PostgresRoot, "restored"), map[string]string{"fsync": "off"}
	if r.server.BinDir, err = postgres.BinDir(); err != nil {
		return nil, err
	}
	if r.server.Port, err = ports.Free(); err != nil {
		return nil, err
	}
	if err := r.server.Init(ctx); err != nil {
		return nil, err
	}
	if err := r.awaitImage(ctx); err != nil {
		return nil, err
	}
	_, err = r.server.Start(ctx)
	return r, err
}

// awaitImage returns when the store has the image that a new cluster takes by itself.
func (r *restorer) awaitImage(ctx context.Context) error {
	for {
		if archive, err := r.source.Open(ctx); err == nil {
			if images, _, _ := archive.Images(ctx); len(images) > 0 {
				return nil
			}
		}
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return fmt.Errorf("wait for the first image: %w", err)
		}
	}
}

// backUp returns when the store has all commits and, if that is asked for, a new image.
func (r *restorer) backUp(ctx context.Context, image bool) error {
	out, err := exec.CommandContext(ctx, filepath.Join(filepath.Dir(r.program), "paxosctl"), "backup", "now", fmt.Sprint("--log-only=", !image), "--dir", r.dir).CombinedOutput()
	if err != nil {
		return fmt.Errorf("paxosctl backup now: %w\n%s", err, out)
	}
	return nil
}

// peak restores the latest state into a new database, and returns the most megabytes that the program has had.
func (r *restorer) peak(ctx context.Context, database string) (float64, error) {
	if err := r.backUp(ctx, false); err != nil {
		return 0, err
	}
	restore := exec.CommandContext(ctx, r.program, "restore", "--latest", "--from", r.source.From, "--identity", r.source.IdentityFile, "--ca", r.source.CAFile,
		"--into", r.server.DSN(database))
	if out, err := restore.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("quorate restore: %w\n%s", err, out)
	}
	kibibytes := restore.ProcessState.SysUsage().(*syscall.Rusage).Maxrss
	return float64(kibibytes) * 1024 / megabyte, nil
}

func (r *restorer) stop(ctx context.Context) error {
	return r.server.Stop(context.WithoutCancel(ctx), syscall.SIGQUIT)
}
