package cluster

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
)

var allMistakes = flag.Bool("mistakes.all", false, "TestDormantMistakes plants each mistake of its list, and not only the first two")

// mistake is a change of a region's file that has no effect yet.
type mistake struct {
	name string
	file string // in the server's data directory, or one of the constants below
	line string // is appended, or comes first in pg_hba.conf; without one, the file becomes unreadable
	// named is in doctor's output. If it is empty, the name of the file is.
	named string
	// loaded says that the server has loaded it. It is then planted in one follower, where it has no effect yet either.
	loaded bool
	// disables says that the region cannot start or lead with it, so that doctor's finding is all that can be asked.
	disables bool
}

const (
	regionFile   = "region.yaml"
	settingsFile = "postgresql.conf"
	includedFile = "included.conf"
	autoFile     = "postgresql.auto.conf"
	rulesFile    = "pg_hba.conf"

	rejectAll = "host all all all reject\nlocal all all reject"
	rejectApp = "host app all all reject\nlocal app all reject"
)

// mistakes has one of each mechanism first.
var mistakes = []mistake{
	{name: "a value without quotes", file: settingsFile, line: "work_mem = 64 MB", named: "syntax error"},
	{name: "a missing library for sessions", file: settingsFile, line: "session_preload_libraries = 'auto_explian'"},

	{name: "a misspelt setting", file: settingsFile, line: "shared_bufers = '1GB'", named: "unrecognized configuration parameter"},
	{name: "a setting of an older version", file: includedFile, line: "wal_keep_segments = 64", named: "unrecognized configuration parameter"},
	{name: "a unit in lower case", file: settingsFile, line: "shared_buffers = '1gb'", named: "shared_buffers"},
	{name: "a value out of range", file: includedFile, line: "checkpoint_completion_target = 9", named: "checkpoint_completion_target"},
	{name: "a missing included file", file: settingsFile, line: "include 'tuning.conf'", named: "tuning.conf"},
	{name: "a missing included directory", file: settingsFile, line: "include_dir 'conf.d'", named: "conf.d"},
	{name: "a marker of a merge conflict", file: includedFile, line: "<<<<<<< HEAD", named: "syntax error"},
	{name: "an unreadable included file", file: includedFile},
	{name: "an unreadable postgresql.conf", file: settingsFile},
	{name: "an open quote in postgresql.auto.conf", file: autoFile, line: "search_path = 'app", named: "syntax error"},
	{name: "an unreadable postgresql.auto.conf", file: autoFile, named: "cannot start again"},
	{name: "no synchronous standby", file: autoFile, line: "synchronous_standby_names = ''"},
	{name: "another synchronous standby", file: includedFile, line: "synchronous_standby_names = 'standby1'"},
	{name: "fsync off", file: autoFile, line: "fsync = 'off'", named: "fsync will be off"},
	{name: "a lower wal_level", file: autoFile, line: "wal_level = 'replica'", named: "wal_level will be replica"},
	{name: "read-only by default", file: settingsFile, line: "default_transaction_read_only = on"},
	{name: "a timeout without its unit", file: autoFile, line: "idle_in_transaction_session_timeout = '1'"},
	{name: "a limit for the WAL of slots", file: includedFile, line: "max_slot_wal_keep_size = '1MB'", named: "max_slot_wal_keep_size will be"},
	{name: "too few connections", file: settingsFile, line: "max_connections = 5"},
	{name: "a missing library for the server", file: settingsFile, line: "shared_preload_libraries = 'pg_stat_statments'"},
	{name: "an address without a mask", file: rulesFile, line: "host all all 10.0.0.1 md5", named: "cannot start again"},
	{name: "an unknown method", file: rulesFile, line: "host all all 10.0.0.0/8 scram", named: "invalid authentication method"},
	{name: "an unreadable pg_hba.conf", file: rulesFile},
	{name: "a rule that rejects everybody", file: rulesFile, line: rejectAll},
	{name: "a loaded rule that rejects the sidecar", file: rulesFile, line: rejectApp, named: "admitted the role of postgres.dsn", loaded: true, disables: true},
	{name: "a loaded read-only default", file: includedFile, line: "default_transaction_read_only = on", named: "clients cannot write", loaded: true, disables: true},
	{name: "a loaded missing library", file: includedFile, line: "shared_preload_libraries = 'pg_stat_statments'", named: "not installed", loaded: true},
	{name: "a misspelt key in region.yaml", file: regionFile, line: "stall_timout: 30s", named: "stall_timout", disables: true},
	{name: "a tab in region.yaml", file: regionFile, line: "\tlevel: debug", named: "cannot start again", disables: true},
}

// plant makes the mistake in a region, and returns what takes it back.
func (m mistake) plant(t *testing.T, r sandbox.RegionStatus) (correct func()) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	path := filepath.Join(r.DataDirs["postgres"], m.file)
	if m.file == regionFile {
		path = r.ConfigFile
	}
	if m.line == "" {
		check(os.Chmod(path, 0))
		return func() { check(os.Chmod(path, 0o644)) }
	}
	if m.file == rulesFile { // the first rule that fits decides
		rules, err := os.ReadFile(path)
		check(err)
		check(os.WriteFile(path, append([]byte(m.line+"\n"), rules...), 0))
	} else {
		check(appendTo(path, "\n"+m.line+"\n"))
	}
	return func() { // the sidecar may have rewritten postgresql.auto.conf
		text, err := os.ReadFile(path)
		check(err)
		check(os.WriteFile(path, []byte(strings.Replace(string(text), m.line+"\n", "", 1)), 0))
	}
}

func appendTo(path, text string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	return errors.Join(err, file.Close())
}

// TestDormantMistakes plants each mistake in all regions, or every third in one follower. Doctor must name it. Writes must
// also be back after the loss of the leader and the restart of a sidecar, as they would with a plain standby.
func TestDormantMistakes(t *testing.T) {
	some := mistakes[:2]
	if *allMistakes {
		some = mistakes
	}
	t.Parallel()
	c := Start(t, Options{Regions: 3, AllowCopies: true})
	c.Exec(c.Leader(), "CREATE TABLE sale (n int)", "CREATE ROLE analyst LOGIN PASSWORD 'analyst'", "ALTER ROLE analyst SET default_transaction_read_only = on")
	for _, region := range c.Names {
		dir := c.Region(region).DataDirs["postgres"]
		if err := errors.Join(appendTo(filepath.Join(dir, includedFile), ""), appendTo(filepath.Join(dir, settingsFile), "\ninclude '"+includedFile+"'\n")); err != nil {
			t.Fatal(err)
		}
	}
	var usual time.Duration // only -speed compares with it
	if *allMistakes || *checkSpeed {
		leader := c.loadFiles()
		usual = c.loseLeader(leader)
		t.Logf("without a mistake, writes are back after %v", usual)
		c.StartAgain(leader)
	}
	for n, m := range some {
		c.scenario(t, m.name, func(t *testing.T, c *Cluster) {
			leader := c.loadFiles()
			planted := c.Names
			if n%3 == 2 || m.loaded {
				planted = c.Others(leader)[:1]
			}
			corrections := make([]func(), len(planted))
			for i, region := range planted {
				corrections[i] = m.plant(t, c.Region(region))
			}
			if m.loaded {
				c.reload(planted...)
			}
			c.awaitNamed(m)
			if m.file == autoFile {
				time.Sleep(2 * time.Second) // for so long, the sidecar may take a change of that file for its own
			}
			if !m.disables {
				measured(t, "writes are back", c.loseLeader(leader), usual+electionsDiffer)
			}
			for _, correct := range corrections {
				correct()
			}
			c.reload(c.Others(leader)...)
			c.StartAgain(leader)
		})
	}
	for _, region := range c.Names {
		if c.logged(region, "commits no longer wait") > 0 {
			t.Errorf("a change of role has put a mistake into force in %s", region)
		}
	}
	if t.Failed() {
		return
	}
	leader := c.loadFiles()
	c.HandOver(c.Others(leader)[0])
	c.awaitWritesIn(c.Others(leader)[0])
	for _, region := range c.Others(c.Others(leader)[0]) {
		c.awaitReadOnlyFollower(region)
	}
	c.AwaitEqual()
}

// electionsDiffer is by how much two failovers of a sound cluster may differ.
const electionsDiffer = 3 * time.Second

// loseLeader kills the leader, and returns after how long writes were back. It then restarts a sidecar, and has each survivor lead.
func (c *Cluster) loseLeader(leader string) time.Duration {
	c.t.Helper()
	survivors, killed := c.Others(leader), time.Now()
	c.KillNow(leader, sandbox.Sidecar)
	c.KillNow(leader, sandbox.Postgres)
	c.awaitWritesIn(c.Leader(survivors...))
	pause := time.Since(killed)
	c.KillNow(survivors[0], sandbox.Sidecar)
	c.StartAgain(survivors[0])
	c.Eventually(2*time.Minute, "one survivor leads, and the other follows", func(context.Context) error {
		a, b := c.Region(survivors[0]), c.Region(survivors[1])
		if a.Writable && b.State == admin.StateFollowing || b.Writable && a.State == admin.StateFollowing {
			return nil
		}
		return fmt.Errorf("they are %s and %s", a.State, b.State)
	})
	former := c.Leader(survivors...)
	c.awaitWritesIn(former)
	next := c.other(leader, former)
	c.awaitReadOnlyFollower(next)
	c.HandOver(next)
	c.awaitWritesIn(next)
	c.awaitReadOnlyFollower(former)
	return pause
}

func (c *Cluster) reload(regions ...string) {
	c.t.Helper()
	for _, region := range regions {
		c.Do("reload "+region, func(ctx context.Context) error {
			_, err := queryIn[bool](ctx, c.maintenanceDSN(region), "SELECT pg_reload_conf()")
			return err
		})
	}
}

// loadFiles has all servers reload, and returns the leader when all regions are well, and any later edit is newer than that reload.
func (c *Cluster) loadFiles() (leader string) {
	c.t.Helper()
	leader = c.Leader()
	for _, region := range c.Others(leader) {
		c.awaitReadOnlyFollower(region)
	}
	c.reload(c.Names...)
	c.Eventually(time.Minute, "doctor finds no mistake", func(context.Context) error {
		if out, _ := c.Paxosctl("doctor"); strings.Contains(out, "start again") || strings.Contains(out, "has not loaded") || strings.Contains(out, " will be ") {
			return errors.New(out)
		}
		return nil
	})
	time.Sleep(2 * time.Second) // the server tells the time of a file in whole seconds
	return c.Leader()
}

func (c *Cluster) awaitNamed(m mistake) {
	c.t.Helper()
	c.Eventually(time.Minute, "doctor names the mistake", func(context.Context) error {
		if out, _ := c.Paxosctl("doctor"); !strings.Contains(out, cmp.Or(m.named, m.file)) { // it fails because it has findings
			return errors.New(out)
		}
		return nil
	})
}

// awaitWritesIn returns when a direct session and one through the gateway have written. A role that is read-only by default stays so.
func (c *Cluster) awaitWritesIn(leader string) {
	c.t.Helper()
	for _, dsn := range []string{c.DSN(leader), c.GatewayAt(leader, "gateway", "")} {
		c.Eventually(time.Minute, "a write in "+leader, func(ctx context.Context) error {
			_, err := queryIn[int](ctx, dsn, "INSERT INTO sale VALUES (1) RETURNING n")
			return err
		})
	}
	cfg, err := pgx.ParseConfig(c.DSN(leader))
	if err != nil {
		c.t.Fatal(err)
	}
	cfg.User, cfg.Password = "analyst", "analyst"
	analyst, err := pgx.ConnectConfig(c.t.Context(), cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	defer analyst.Close(c.t.Context())
	if got := analyst.PgConn().ParameterStatus("default_transaction_read_only"); got != "on" {
		c.t.Errorf("the role's own default_transaction_read_only has become %s", got)
	}
}

// awaitReadOnlyFollower returns when a region follows, and drivers see that.
func (c *Cluster) awaitReadOnlyFollower(region string) {
	c.t.Helper()
	c.Eventually(2*time.Minute, region+" is read-only by default", func(ctx context.Context) error {
		got, err := queryIn[string](ctx, c.DSN(region), "SHOW default_transaction_read_only")
		if state := c.Region(region).State; err == nil && (got != "on" || state != admin.StateFollowing) {
			err = fmt.Errorf("it is %s, and the setting is %s", state, got)
		}
		return err
	})
}
