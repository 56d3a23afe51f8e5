package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/admin"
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
	r.backsUp("stored image")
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

// backsUp runs paxosctl backup now as soon as the leader archives. It must print a text.
func (r *rolling) backsUp(text string, flags ...string) {
	r.t.Helper()
	r.Eventually(time.Minute, "the leader archives", func(context.Context) error {
		out, _ := r.Paxosctl("backup", "status", "-o", "json") // the text of a failure is no JSON
		var v admin.BackupView
		if err := json.NewDecoder(strings.NewReader(out)).Decode(&v); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		if v.Archiver == "" || !r.Region(v.Archiver).Writable {
			return fmt.Errorf("the archiver is %q, which takes no writes", v.Archiver)
		}
		return nil
	})
	args := append([]string{"backup", "now"}, flags...)
	if out := r.Command(args...); !strings.Contains(out, text) {
		r.t.Fatalf("paxosctl %v does not print %q: %s", args, text, out)
	}
}

// restoresLatest restores the newest state in the backup store, which must be the leader's.
// Writers have stopped.
func (r *rolling) restoresLatest(ctx context.Context) {
	t := r.t
	t.Helper()
	r.backsUp("restorable", "--log-only")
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
