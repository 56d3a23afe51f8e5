package release

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/test/browser"
	"quorate/test/cluster"
)

// watchForUntruths has the page note, in window.untruths, each moment in which it says what must never be said while
// a majority runs.
const watchForUntruths = `window.untruths = new Set();
new MutationObserver(() => {
	const said = document.body.textContent;
	for (const words of ['majority is lost', 'recover plan', 'keepalive', 'dial tcp', 'dial error', 'desc =']) {
		if (said.includes(words)) untruths.add(said.substr(Math.max(said.indexOf(words) - 100, 0), 200));
	}
	if (document.querySelector('#verdict .good')) {
		if (!document.getElementById('condition').hidden) untruths.add('green above ' + document.getElementById('condition').textContent);
		const stale = document.getElementById('findings').textContent.match(/.*(does not answer|cut off|not running).*/);
		if (stale) untruths.add('green above ' + stale[0]);
	}
}).observe(document.body, {subtree: true, childList: true, attributes: true})`

// eventsShown is an expression for the events with their times, the oldest first.
const eventsShown = `[...document.querySelectorAll('#events p:not(.note)')].map(p => p.textContent).reverse()`

// The page names each failure by what is known of it, and forgets it when its cause has gone.
func TestConsoleNamesFailures(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3, WAN: sandbox.WANGlobal})
	c.HandOver("r2")
	c.Exec("r2", "CREATE TABLE notes (id serial PRIMARY KEY)")
	page := browser.Start(t)
	page.Open(c.Console())
	awaitHealthy := func() {
		t.Helper()
		page.Await(browser.Text("#verdict"), "All regions healthy")
		page.AwaitText("#findings", "Nothing to do")
	}
	choose := func(region string) {
		page.Eval(fmt.Sprintf("document.querySelector('[data-region=%s]').click()", region))
	}
	prints := func(command, words string) {
		t.Helper()
		if out, _ := c.Paxosctl(command); !strings.Contains(out, words) { // doctor fails, because it has findings
			t.Errorf("paxosctl %s does not say %q:\n%s", command, words, out)
		}
	}
	awaitHealthy()
	page.Eval(watchForUntruths)
	c.Exec("r2", "INSERT INTO notes DEFAULT VALUES")
	page.AwaitText("#waterfall .cause", "COMMIT waited")
	page.Await(browser.Text("#waterfall .cause")+".includes('slow')", "false")

	t.Log("the follower whose view the page shows is cut off")
	page.Await(browser.Text("#source"), "live, as r1 sees it")
	c.Do("cut off r1", func(ctx context.Context) error { return c.Partition(ctx, "r1") })
	page.AwaitText("#condition strong", "1 of 3 regions is cut off (r1 since ")
	page.Await(browser.Text("#regions [data-name=r1] .badge"), "cut off")
	page.AwaitText("#map .node.down", "cut off")
	page.AwaitText("#findings", "r1: the region is cut off")
	page.AwaitText("#findings", "dev heal r1")
	choose("r1")
	page.AwaitText("#actions", "dev heal")
	page.Await(browser.Text("main")+".includes('dev start')", "false")
	prints("status", "1 of 3 regions is cut off (r1)")
	prints("doctor", "dev heal r1")
	screenshot(page, "cut-off")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	awaitHealthy()

	t.Log("the server of the leader, whose view the page now shows, is killed")
	page.Await(browser.Text("#source"), "live, as r2 sees it")
	c.HandOver("r2")
	page.Eval("window.earlier = new Set(" + eventsShown + ")")
	c.KillNow("r2", sandbox.Postgres)
	const serverDown = "PostgreSQL in r2 is not running; its sidecar still votes"
	page.AwaitText("#condition", serverDown)
	page.AwaitText("#regions [data-name=r2] .health", serverDown)
	page.AwaitText("#map .node.bad", "out of service")
	page.AwaitText("#findings", serverDown)
	page.AwaitText("#findings", "dev start r2")
	page.AwaitText("#capacity", "PostgreSQL in r2 is not running")
	choose("r2")
	page.AwaitText("#actions", "Commands for r2")
	page.Await(browser.Text("#actions")+".includes('leader transfer')", "false")
	prints("status", serverDown)
	prints("doctor", serverDown)
	screenshot(page, "server-down")

	t.Log("a second region is killed")
	c.KillNow("r3", sandbox.Both)
	page.Await(eventsShown+".filter(e => !earlier.has(e) && !e.includes('leads')).map(e => e.split(' UTC ')[1]).join('; ')",
		"the database of r2 is out of service; r3 does not answer")
	since := page.Eval(eventsShown + ".findLast(e => e.includes('r3 does not answer')).split(' UTC ')[0]")
	page.AwaitText("#regions [data-name=r3] .health", "since "+since)
	page.Await("[...untruths].join('\\n')", "")
	if logged := page.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %s", logged)
	}

	t.Log("all regions are killed")
	c.KillNow("r1", sandbox.Both)
	c.KillNow("r2", sandbox.Both)
	page.AwaitText("#offline", "no sidecar answers (r1 at ")
	page.Reload()
	page.Await("[...document.querySelectorAll('#unanswered li')].map(li => li.textContent.replace(/ at \\S+/, '')).join()",
		"r1 connection refused,r2 connection refused,r3 connection refused")
	page.Await("getComputedStyle(document.querySelector('header')).display", "flex") // it has its style sheet
	screenshot(page, "unanswered")
	for _, region := range c.Names {
		c.StartAgain(region)
	}
	awaitHealthy()
}
