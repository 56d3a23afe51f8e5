package cluster

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"time"

	"quorate/backup"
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

// Backup returns when all that is acknowledged is in the store and, with image, a new image too.
func (c *Cluster) Backup(image bool) {
	c.t.Helper()
	paxosctl := filepath.Join(Binaries(c.t), "paxosctl")
	c.Eventually(2*time.Minute, "paxosctl backup now", func(ctx context.Context) error {
		if out, err := exec.CommandContext(ctx, paxosctl, "backup", "now", "--dir", c.Dir, fmt.Sprintf("--log-only=%t", !image)).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}
