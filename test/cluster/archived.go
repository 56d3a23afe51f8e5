package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/backup"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/admin"
)

// Archived is a cluster with backups, in which clients write in main and in the shard eu.
type Archived struct {
	*Cluster
	source    backup.Source
	appenders []*Appender
}

// StartArchived returns when the store has an image. An empty store is the sandbox's directory.
func StartArchived(t *testing.T, store string, settings map[string]string) *Archived {
	if store != "" {
		settings["backup.store"] = store
	}
	c := Start(t, Options{Regions: 3, Backup: true, Settings: settings})
	a := &Archived{Cluster: c, source: c.BackupSource()}
	leader := c.Leader()
	c.Exec(leader, "CREATE SCHEMA eu")
	for _, schema := range []string{"public", "eu"} {
		appenderIn(c, leader, schema)
	}
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", c.other(leader))
	for _, schema := range []string{"public", "eu"} {
		a.appenders = append(a.appenders, startIn(c, 1, schema))
	}
	t.Cleanup(func() {
		for _, appender := range a.appenders {
			appender.Stop()
		}
	})
	a.AwaitProgress()
	a.AwaitBackups("the first image", func(v admin.BackupView) bool { return len(v.Restorable) > 0 })
	return a
}

// Step runs a scenario, after which the clients must still commit.
func (a *Archived) Step(t *testing.T, name string, run func(t *testing.T, a *Archived)) {
	a.scenario(t, name, func(t *testing.T, c *Cluster) {
		in := &Archived{c, a.source, a.appenders}
		run(t, in)
		in.AwaitProgress()
	})
}

// AwaitProgress waits until the clients of both shards have made further commits.
func (a *Archived) AwaitProgress() {
	a.t.Helper()
	for _, appender := range a.appenders {
		appender.AwaitProgress(a.t, 20, time.Minute)
	}
}

// Quietly calls f while no client writes.
func (a *Archived) Quietly(f func()) { a.appenders[0].Quietly(func() { a.appenders[1].Quietly(f) }) }

// AwaitBackups returns the output of paxosctl backup status as soon as a condition holds.
func (a *Archived) AwaitBackups(what string, holds func(admin.BackupView) bool) (v admin.BackupView) {
	a.t.Helper()
	a.Eventually(time.Minute, what, func(context.Context) error {
		time.Sleep(200 * time.Millisecond)
		v = admin.BackupView{}
		out, err := a.Paxosctl("backup", "status", "-o", "json")
		if err != nil || json.Unmarshal([]byte(out), &v) != nil || !holds(v) {
			return errors.New(out)
		}
		return nil
	})
	return v
}

// AwaitProblem waits until the status of the backups has a problem that contains text.
func (a *Archived) AwaitProblem(text string) admin.BackupView {
	a.t.Helper()
	return a.AwaitBackups("the problem "+text, func(v admin.BackupView) bool {
		return slices.ContainsFunc(v.Problems, func(p admin.ProblemView) bool { return strings.Contains(p.Problem, text) })
	})
}

// OpenArchive opens the archive in the store.
func (a *Archived) OpenArchive() (archive *backup.Archive) {
	a.t.Helper()
	a.Do("open the archive", func(ctx context.Context) (err error) {
		archive, err = a.source.Open(ctx)
		return err
	})
	return archive
}

// Images lists the images in the store.
func (a *Archived) Images() (images []backup.Image) {
	a.t.Helper()
	archive := a.OpenArchive()
	a.Do("list the images", func(ctx context.Context) (err error) {
		images, _, err = archive.Images(ctx)
		return err
	})
	return images
}

// RequireRestorable restores an image and all log after it, and compares that with the cluster.
func (a *Archived) RequireRestorable(image backup.Image) {
	a.t.Helper()
	server := postgrestest.Start(a.t, nil)
	dsn := server.DSN("restored")
	contentOf := func(dsn string) (content map[string]string) {
		a.Do("read the rows", func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, dsn)
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			content, err = Content(ctx, conn)
			return err
		})
		return content
	}
	a.Quietly(func() {
		a.AwaitEqual()
		a.Backup(false)
		cfg, err := restore.Config{Archive: a.OpenArchive(), Target: restore.Target{Kind: restore.Latest, Image: image.ID}}.Into(dsn)
		if err == nil {
			_, err = restore.Run(a.t.Context(), cfg)
		}
		if err != nil {
			a.t.Fatal(err)
		}
		if got, want := contentOf(dsn), contentOf(a.DSN(a.Leader())); !maps.Equal(got, want) {
			a.t.Fatalf("restored %v, the cluster has %v", got, want)
		}
	})
}
