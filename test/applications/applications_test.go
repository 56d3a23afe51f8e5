package applications

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
	"quorate/test/skip"
)

var (
	wanted  = flag.Bool("applications", false, "install and run the applications")
	without = flag.String("applications.without", "", "leave out the programs with these roles, such as zabbix,pdns")
)

// application is a program as its operator and its users see it.
type application interface {
	home() *site
	// install follows the program's guide, and leaves the program running.
	install(t *testing.T)
	start(t *testing.T)
	// request asks the program to keep a number. It returns nil if the program has accepted that.
	request(ctx context.Context, n int) error
	// shown returns the numbers that the program has kept, each as often as it shows it.
	shown(ctx context.Context) ([]string, error)
	// backUp takes a backup of the stopped program, and then destroys its data.
	backUp(t *testing.T)
	restore(t *testing.T)
}

// everybody has the users of all programs.
type everybody []*users

func TestApplications(t *testing.T) {
	if !*wanted {
		skip.Because(t, skip.NotAsked, "make test-release PART=applications")
	}
	programs := fetch(t)
	c := cluster.Start(t, cluster.Options{Regions: 3, Postgres: countedStatements})
	first, second := c.Names[0], c.Names[1]
	c.HandOver(first)
	all := choose(t, programs, c.GatewayAt(c.Names[2], "gateway", ""))
	all.each(t, "admit", func(t *testing.T, u *users) { u.home().admit(t) })
	all.each(t, "install", func(t *testing.T, u *users) { u.install(t) })
	awaitReplay(c, first) // The regions are compared at the end, because Zabbix writes for as long as it runs.

	all.countReplay(t, c, first, second)
	all.during(t, "transfer", func() { c.HandOver(second) }, wantNoErrors)
	all.during(t, "failover", func() { kill(c, second) }, logErrors)
	rejoin(c, second)
	c.HandOver(first)
	all.during(t, "failover within writes", func() {
		all.blockWrites(t, c, first)
		kill(c, first)
	}, logErrors)
	rejoin(c, first)

	all.each(t, "stop", func(t *testing.T, u *users) { u.home().stop(t) })
	all.each(t, "back up", func(t *testing.T, u *users) { u.backUp(t) })
	all.each(t, "restore", func(t *testing.T, u *users) { u.restore(t) })
	all.each(t, "start", func(t *testing.T, u *users) { u.start(t) })
	all.during(t, "restored", func() {}, wantNoErrors)
	all.each(t, "stop at the end", func(t *testing.T, u *users) { u.home().stop(t) })
	for _, u := range all {
		name := u.home().role
		if err := c.In(name).Differences(t.Context(), hangsAfter); err != nil {
			t.Errorf("database %s: %v", name, err)
		}
	}
}

func fetch(t *testing.T) (programs string) {
	installModules(t)
	return fetchWith(t, "./fetch.sh")
}

// fetchWith runs a script that fills a directory of the cache, and returns that directory.
func fetchWith(t *testing.T, script string) string {
	out, err := exec.Command(script).Output()
	switch exit, ended := errors.AsType[*exec.ExitError](err); {
	case ended && exit.ExitCode() == 3:
		skip.Because(t, skip.NoProgram, "%s", exit.Stderr)
	case ended:
		t.Fatalf("fetch the applications: %v\n%s", err, exit.Stderr)
	case err != nil:
		t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// choose returns the programs that are to run, each with its directory.
func choose(t *testing.T, programs, gateway string) (all everybody) {
	superuser, err := url.Parse(gateway)
	if err != nil {
		t.Fatal(err)
	}
	superuser.Path = "/postgres" // where createdb and dropdb go by default
	for _, a := range []application{
		&gitea{role: "gitea", table: "issue", options: giteaDatabase},
		&powerDNS{role: "pdns", table: "records"},
		&zabbix{role: "zabbix", table: "history_uint", options: zabbixDatabase},
		&graphile{role: "graphile_worker", table: "graphile_worker._private_jobs"},
	} {
		s := a.home()
		if strings.Contains(*without, s.role) {
			t.Run(s.role, func(t *testing.T) { skip.Because(t, skip.NotAsked, "it is named in -applications.without") })
			continue
		}
		s.open(t, programs, superuser)
		u := &users{application: a}
		t.Cleanup(u.rest)
		all = append(all, u)
	}
	return all
}

// each runs a step for all programs side by side, and ends the test if one fails.
func (all everybody) each(t *testing.T, name string, step func(*testing.T, *users)) {
	var running sync.WaitGroup
	for _, u := range all {
		running.Go(func() { t.Run(name+"/"+u.home().role, func(t *testing.T) { step(t, u) }) })
	}
	running.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

// during has the users work before, during and after an event. The programs must then show all that they have accepted.
func (all everybody) during(t *testing.T, name string, event func(), judge func(*testing.T, []error)) {
	for _, u := range all {
		u.work(t)
	}
	all.each(t, "before "+name, func(t *testing.T, u *users) { u.goOn(t) })
	event()
	all.each(t, name, func(t *testing.T, u *users) {
		u.goOn(t)
		u.rest()
		judge(t, u.takeErrors())
		u.check(t)
	})
}

func wantNoErrors(t *testing.T, errs []error) {
	for _, err := range errs {
		t.Errorf("a user was told: %v", err)
	}
}

func logErrors(t *testing.T, errs []error) {
	for _, err := range errs {
		t.Logf("a user was told: %v", err)
	}
}

// blockWrites returns when each program waits for a lock in the leader, so that a failover is sure to lose a
// transaction of each.
func (all everybody) blockWrites(t *testing.T, c *cluster.Cluster, leader string) {
	for _, u := range all {
		table := u.home().table
		if _, err := c.In(u.home().role).Connect(leader).Exec(t.Context(), "BEGIN; LOCK "+table+" IN SHARE MODE"); err != nil {
			t.Fatal(err)
		}
	}
	for _, u := range all {
		table, watcher := u.home().table, c.In(u.home().role).Connect(leader)
		c.Eventually(hangsAfter, "a write waits for "+table, func(ctx context.Context) error {
			return watcher.QueryRow(ctx, "SELECT FROM pg_locks WHERE relation = $1::text::regclass AND mode = 'RowExclusiveLock' AND NOT granted", table).Scan()
		})
	}
}

func kill(c *cluster.Cluster, leader string) {
	c.KillNow(leader, sandbox.Both)
	c.Leader(c.Others(leader)...)
}

func rejoin(c *cluster.Cluster, region string) {
	c.StartAgain(region)
	c.Eventually(hangsAfter, region+" follows", func(context.Context) error {
		if r := c.Region(region); r.State != "following" {
			return fmt.Errorf("it is %s: %s", r.State, r.Health)
		}
		return nil
	})
}

// awaitReplay returns when all regions have applied what the leader has committed so far.
func awaitReplay(c *cluster.Cluster, leader string) {
	chosen := c.Region(leader).Chosen
	c.Eventually(hangsAfter, "the followers have the installed programs", func(ctx context.Context) error {
		for _, r := range c.Status(ctx).Regions {
			if r.Applied < chosen {
				return fmt.Errorf("%s has applied %d of %d entries", r.Region, r.Applied, chosen)
			}
		}
		return nil
	})
}
