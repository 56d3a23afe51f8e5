package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"quorate/backup"
	"quorate/sidecar/status/admin"
)

// BackupSource names the store and the keys of a cluster with Options.Backup.
func (c *Cluster) BackupSource() backup.Source {
	source := c.desc.BackupSource(c.Dir)
	source.From = cmp.Or(c.desc.Settings["backup.store"], source.From)
	return source
}

// Archive opens the cluster's archive, as soon as it has one.
func (c *Cluster) Archive() (a *backup.Archive) {
	c.t.Helper()
	c.Eventually(time.Minute, "an archive in the store", func(ctx context.Context) (err error) {
		a, err = c.BackupSource().Open(ctx)
		return err
	})
	return a
}

// Backup waits until the leader archives, and runs paxosctl backup now. It returns the output when all that is
// acknowledged is in the store and, with image, a new image too.
func (c *Cluster) Backup(image bool) string {
	c.t.Helper()
	return c.once(c.awaitArchiver, []string{"backup", "now", fmt.Sprintf("--log-only=%t", !image)})
}

// awaitArchiver waits until every shard has a leader, and that of main has begun to archive.
func (c *Cluster) awaitArchiver() {
	c.t.Helper()
	c.Eventually(time.Minute, "the leader archives", func(ctx context.Context) error {
		main, err := c.views(ctx, admin.MainShard).ofLeader()
		if err != nil {
			return err
		}
		out, _ := c.Paxosctl("backup", "status", "-o", "json") // It also fails for a problem that the next backup ends.
		var v admin.BackupView
		if err := json.NewDecoder(strings.NewReader(out)).Decode(&v); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		if v.Archiver != main.Region {
			return fmt.Errorf("%s leads, and the archiver is %q", main.Region, v.Archiver)
		}
		return c.shardsUnled(ctx, main.Region)
	})
}
