package upgrade

import (
	"testing"

	"quorate/test/cluster"
)

// A cluster of the first release follows its files after the upgrade too, until it adopts a record.
func TestOldFilesStillRule(t *testing.T) {
	ctx, r := found(t, release01)
	cluster.AppenderSchema(r.Cluster, r.Leader())
	r.writers = cluster.StartAppender(r.Cluster, 1)
	defer r.writers.Stop()
	r.whileAway = func(region string) {
		r.editFile(region, func(file map[string]any) { file["regions"].([]any)[2].(map[string]any)["kind"] = "learner" })
	}
	r.upgradeCold(ctx)
	r.awaitNewestLevel()
	r.declines("cluster adopt", "member", "remove", "r3")
	r.declines("cluster adopt", "member", "drain", "r3")
	r.declines("run paxosctl member apply", "cluster", "adopt")
	r.changes("voter to learner", "member", "apply")
	r.says(`(?m)^r3 +3 +learner`, "member", "list")

	r.changes("r3 is recorded as a learner", "cluster", "adopt")
	r.changes("r3", "member", "set", "r3", "--kind", "voter")
	r.restart(ctx, "r3") // with a file that no longer counts
	r.says(`(?m)^r3 +3 +voter`, "member", "list")
	r.declines("paxosctl cluster apply", "member", "apply")
	r.writers.Stop()
	r.AwaitEqual()
	r.writers.Check(t)
}
