package upgrade

import (
	"context"
	"strings"
	"testing"

	"quorate/test/cluster"
)

// A cluster with a record and backups is upgraded region by region. Its members can be changed in
// every mix of old and new, and an image of the old programs is restored with the log of both.
func TestUpgradeWithRecordAndBackups(t *testing.T) {
	old := programsOf(t.Context(), t, releasedWithRecord)
	cluster.Binaries(t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	r := found(ctx, t, old, "--backup")
	cluster.AppenderSchema(r.Cluster, r.Leader())
	r.writers = cluster.StartAppender(r.Cluster, 1)
	defer r.writers.Stop()
	r.changes("r3 is recorded", "cluster", "adopt")
	r.backsUp("stored image", true)
	for _, region := range []string{"r3", "r1", "r2"} {
		r.upgrade(ctx, region)
		r.changes("voter to learner", "member", "set", region, "--kind", "learner", "--reason", "after the upgrade of "+region)
		r.changes("learner to voter", "member", "set", region, "--kind", "voter")
		r.says(`(?m)^`+region+` +\d +voter`, "member", "list")
	}
	r.says("after the upgrade of r3", "history")
	r.writers.Stop()
	r.AwaitEqual()
	r.writers.Check(t)
	r.restoresLatest(ctx)
}

// backsUp stores the log and, with image, an image. The command must print a text.
func (r *rolling) backsUp(text string, image bool) {
	r.t.Helper()
	if out := r.Backup(image); !strings.Contains(out, text) {
		r.t.Fatalf("paxosctl backup now does not print %q: %s", text, out)
	}
}

// restoresLatest restores the newest state in the backup store, which must be the leader's.
// Writers have stopped.
func (r *rolling) restoresLatest(ctx context.Context) {
	t := r.t
	t.Helper()
	r.backsUp("restorable", false)
	want, err := cluster.StateOf(ctx, r.DSN(r.Leader()))
	if err != nil {
		t.Fatal(err)
	}
	restored := cluster.Spare(t).DSN("restored")
	if _, err := r.Restore(restored, "--latest"); err != nil {
		t.Fatal(err)
	}
	if err := want.Differences(ctx, restored, false); err != nil {
		t.Error(err)
	}
}
