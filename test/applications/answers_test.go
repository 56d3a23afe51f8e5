package applications

import (
	"net/url"
	"os"
	"os/exec"
	"testing"

	"quorate/test/cluster"
	"quorate/test/skip"
)

// TestAnswers runs two programs that decide by what the server answers: SpiceDB by a follower's snapshot, and DBOS by the
// code of an error. Both have their default settings.
func TestAnswers(t *testing.T) {
	if !*wanted {
		skip.Because(t, skip.NotAsked, "make test-release PART=applications")
	}
	installModules(t)
	program := buildSpiceDB(t)
	c := cluster.Start(t, cluster.Options{Regions: 3})
	leader, follower := c.Names[0], c.Names[2]
	c.HandOver(leader)
	superuser, err := url.Parse(c.GatewayAt(follower, "gateway", ""))
	if err != nil {
		t.Fatal(err)
	}
	superuser.Path = "/postgres"
	reads, err := url.Parse(c.GatewayAt(follower, "gateway_read", ""))
	if err != nil {
		t.Fatal(err)
	}
	permissions, workflows := &spiceDB{role: "spicedb"}, &dbos{site{role: "dbos"}}
	for _, s := range []*site{&permissions.site, &workflows.site} {
		s.open(t, "", superuser)
		s.admit(t)
	}

	permissions.install(t, program, reads.Port(), func() { awaitReplay(c, leader) })
	permissions.revoke(t)

	workflows.start(t)
	workflows.goOn(t)
	workflows.blockWrites(t, c, leader)
	kill(c, leader)
	workflows.goOn(t)
	workflows.stop(t)
	workflows.check(t)
	if kept, err := c.KeptSessions(t.Context(), follower); err != nil || kept[cluster.NotKept] == 0 {
		t.Errorf("no session has ended with the leader: %v, %v", kept, err)
	}

	permissions.revoke(t)
	permissions.stop(t)
}

// installModules installs those of package-lock.json, unless the newest of them is there.
func installModules(t *testing.T) {
	if _, err := exec.LookPath("npm"); err != nil {
		skip.Because(t, skip.NoProgram, "npm (Debian, Ubuntu: apt-get install npm)")
	}
	if _, err := os.Stat("node_modules/@dbos-inc/dbos-sdk"); err == nil {
		return
	}
	if out, err := exec.CommandContext(t.Context(), "npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund").CombinedOutput(); err != nil {
		t.Fatalf("npm ci: %v\n%s", err, out)
	}
}
