package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/test/browser"
	"quorate/test/skip"
)

// The console of machines that were set up as the manual says, which paxosctl reaches at one address and with a
// certificate. Its commands are those for machines, and it claims no more than that one sidecar knows.
func TestConsoleOfMachines(t *testing.T) {
	skip.Unless(t, skip.Release) // it needs Chromium
	c := &Cluster{t: t, Dir: t.TempDir(), desc: &sandbox.Description{}}
	c.watch()
	r1, r2, r3 := c.newMachine("r1"), c.newMachine("r2"), c.newMachine("r3")
	ca := filepath.Join(c.Dir, "ca")
	r1.setUp(t, "", "init", "--region", "r1", "--peer", "r1="+r1.Address("peer"), "--ca-dir", ca).ends(t, "")
	r1.start()
	c.awaitOutput("(?m)^r1 .*leading .* ok$", r1.local("status")...)
	r1.invites(ca, r2, r3)
	proxy := launch(t, filepath.Join(c.Dir, "console.log"), "", filepath.Join(Binaries(t), "paxosctl"), r1.local("console")...)
	page := browser.Start(t)
	page.Open(proxy.await(t, `(http://\S+)\n`))
	page.Await(browser.Text("#verdict"), "All regions healthy")
	page.AwaitText("#actions", fmt.Sprintf("paxosctl leader transfer --addr=%s --cert=%s --to r2", r1.Address("admin"), filepath.Join(r1.dir, "r1.crt")))

	t.Log("a server stops")
	c.Do("stop the server of r2", func(ctx context.Context) error { return r2.server.Stop(ctx, syscall.SIGINT) })
	page.AwaitText("#findings", "r2: PostgreSQL in r2 is not running; its sidecar still votes")
	page.AwaitText("#findings", "systemctl start postgresql")
	page.Await(browser.Text("#actions")+".includes('leader transfer')", "false")
	c.Do("start the server of r2", func(context.Context) error {
		_, err := r2.server.Start(t.Context())
		return err
	})
	page.Await(browser.Text("#verdict"), "All regions healthy")
	page.Await(browser.Text("#findings")+".includes('not running')", "false")

	t.Log("a sidecar falls silent, which from r1 looks like a cut network")
	signal := func(m *machine, s syscall.Signal) {
		c.Do(fmt.Sprint(s, " ", m.Name), func(context.Context) error { return m.sidecar.cmd.Process.Signal(s) })
	}
	signal(r3, syscall.SIGSTOP)
	page.AwaitText("#condition strong", "1 of 3 regions does not answer (r3 since ")
	page.AwaitText("#condition", "it is stopped, or the network is cut")
	page.AwaitText("#findings", "r3: the region does not answer: timed out; it is stopped, or the network is cut")
	page.AwaitText("#findings", "systemctl status quorate")

	t.Log("r1 reaches no other region")
	signal(r2, syscall.SIGSTOP)
	page.AwaitText("#condition", "r1 reaches no other region and may be cut off itself")
	signal(r2, syscall.SIGCONT)
	signal(r3, syscall.SIGCONT)
	page.Await(browser.Text("#verdict"), "All regions healthy")
	page.Await(browser.Text("#findings")+".includes('does not answer')", "false")
	if logged := page.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %s", logged)
	}

	t.Log("the only sidecar that paxosctl knows is killed")
	r1.sidecar.kill()
	page.Reload()
	page.AwaitText("#unanswered", "r1 at "+r1.Address("admin")+": connection refused")
	r1.start()
	page.Await(browser.Text("#verdict"), "All regions healthy")
}
