package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// logState is what paxosctl status shows of a region's log.
type logState struct {
	Name     string `json:"name"`
	Base     uint64 `json:"base"`
	Chosen   uint64 `json:"chosen"`
	Durable  uint64 `json:"durable"`
	LogBytes uint64 `json:"log_bytes"`
	Incarn   string `json:"incarnation"`
	Replica  uint32 `json:"replica_id"`
	Kind     string `json:"kind"`
	Ballot   string `json:"ballot"`
}

func (c *Cluster) logs() map[string]logState { return c.logsOf("main") }

func (c *Cluster) logsOf(shard string) map[string]logState {
	c.t.Helper()
	var v struct {
		Regions []logState `json:"regions"`
	}
	if err := json.Unmarshal([]byte(c.ctl("status", "--shard", shard, "-o", "json")), &v); err != nil {
		c.t.Fatal(err)
	}
	all := map[string]logState{}
	for _, r := range v.Regions {
		all[r.Name] = r
	}
	return all
}

// logDirBytes returns the size of a region's log on disk.
func (c *Cluster) logDirBytes(region string) (n int64) {
	c.t.Helper()
	err := filepath.WalkDir(filepath.Join(c.Region(region).DataDirs["sidecar"], "log"), func(_ string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // deleted meanwhile
		}
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err == nil {
			n += info.Size()
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
	return n
}

// TestLogIsCut checks that with small bounds the log stays small under load, that a
// region which was down too long recovers by itself, and that everything that starts at
// the beginning of a log also works with a truncated one.
func TestLogIsCut(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	const mib = 1 << 20
	begun := time.Now()
	step := func(what string) { t.Logf("%v: %s", time.Since(begun).Round(time.Second), what) }
	c := Start(t, Options{Regions: 4, Witnesses: []string{"r4"}, Settings: map[string]string{
		"log.segment_bytes": "1MiB", "log.keep_bytes": "2MiB", "log.max_bytes": "5MiB",
	}})
	databases := c.without("r4")
	rows := 0
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id serial PRIMARY KEY, v text)", "CREATE SCHEMA eu")
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", leader) // this entry is cut off too
	// write commits n times 100 rows, a good half of a MiB of log each two times.
	write := func(leader string, n int) {
		t.Helper()
		conn := c.Connect(leader)
		defer conn.Close(context.Background())
		for range n {
			must(t, conn, "INSERT INTO t (v) SELECT repeat(md5(random()::text), 80) FROM generate_series(1, 100)")
		}
	}
	// A checkpoint moves the position from which the server would hand commits over
	// again, which it does by itself only every 15 s.
	hurry := func() { c.Exec(c.Leader(), "CHECKPOINT") }
	cutBeyond := func(what string, slot uint64, regions ...string) {
		t.Helper()
		c.Eventually(2*time.Minute, what, func(context.Context) error {
			hurry()
			time.Sleep(250 * time.Millisecond)
			logs := c.logs()
			for _, r := range regions {
				if l := logs[r]; l.Base <= slot {
					return fmt.Errorf("%s begins after slot %d, has chosen %d, and on disk %d, %d bytes", r, l.Base, l.Chosen, l.Durable, l.LogBytes)
				}
			}
			return nil
		})
	}

	// Under load no region is behind, and every region truncates its log. The leader
	// keeps what it wrote in the last 20 s or so, because its server could send that
	// again.
	largest := int64(0)
	for range 8 {
		write(leader, 10)
		for _, r := range c.Names {
			largest = max(largest, c.logDirBytes(r))
		}
	}
	c.Eventually(2*time.Minute, "logs within their bound", func(context.Context) error {
		c.Exec(leader, "INSERT INTO t (v) SELECT repeat(md5(random()::text), 80) FROM generate_series(1, 10)")
		rows += 10
		hurry()
		time.Sleep(250 * time.Millisecond)
		for _, r := range c.Names {
			if n := c.logDirBytes(r); n > 10*mib {
				return fmt.Errorf("that of %s takes %d MiB: %+v", r, n/mib, c.logs()[r])
			}
		}
		return nil
	})
	rows += 8 * 10 * 100
	t.Logf("the largest log took %.1f MiB while %d MiB were written", float64(largest)/mib, rows*2560/mib)

	step("written")

	// A region is down while the others cut their logs past it.
	down := c.other(leader, "r4")
	before := c.logs()[down]
	c.AllowCopy(down)
	c.KillNow(down, "")
	write(leader, 20)
	// One transaction larger than a fragment, and than the bound, on the way.
	c.Exec(leader, "INSERT INTO t (v) SELECT repeat(md5(random()::text), 80) FROM generate_series(1, 2000)")
	write(leader, 20)
	cutBeyond("the log cut past "+down, before.Chosen, c.without(down)...)
	c.StartAgain(down)
	c.AwaitEqual(databases...)
	if after := c.logs()[down]; after.Incarn == before.Incarn {
		t.Errorf("%s caught up without being re-seeded: %+v, before %+v", down, after, before)
	}

	step("re-seeded")

	// Everything is started again from a log that was cut.
	kept := c.logs()
	for _, r := range c.Names {
		c.KillNow(r, "")
	}
	for _, r := range c.Names {
		c.StartAgain(r)
	}
	leader = c.Leader()
	c.AwaitEqual(databases...)
	for _, r := range databases {
		if now := c.logs()[r]; now.Incarn != kept[r].Incarn {
			t.Errorf("%s was re-seeded by a restart", r)
		}
	}
	write(leader, 20)

	step("all restarted")

	// The leader is lost, and comes back. About log.max_bytes are written meanwhile, so it may be too late.
	c.AllowCopy(leader)
	c.KillNow(leader, "")
	second := c.Leader(c.without(leader)...)
	write(second, 20)
	c.StartAgain(leader)
	c.AwaitEqual(databases...)

	step("led by another")

	// A region without its disk joins, from an image and a log that is cut.
	c.Do("wipe "+down, func(ctx context.Context) error { return c.Wipe(ctx, down) })
	c.StartAgain(down)
	write(c.Leader(), 20)
	c.AwaitEqual(databases...)
	if n := query[int](c, down, "SELECT count(*)::int FROM t"); n != rows+20*100+2000+20*100+60*100 {
		t.Errorf("%s holds %d rows", down, n)
	}

	step("joined")

	// So does a witness, in the groups of all shards. Without the vote of the region that has joined, no quorum would be left.
	c.awaitVotes()
	lost := c.logs()["r4"].Replica
	c.Do("wipe r4", func(ctx context.Context) error { return c.Wipe(ctx, "r4") })
	c.StartAgain("r4")
	c.Eventually(time.Minute, "the witness votes in all shards", func(context.Context) error {
		for _, shard := range []string{"main", "eu"} {
			of := c.logsOf(shard)
			if w, leads := of["r4"], of[c.Leader()]; w.Replica <= lost || w.Kind != "witness" || w.Chosen < leads.Base || w.Chosen > leads.Chosen {
				return fmt.Errorf("shard %s: %+v, and its leader %+v", shard, w, leads)
			}
		}
		return nil
	})
}

// TestLogOfAShardIsCut has a region miss more of a secondary shard's log than the others keep, and nothing of main's.
func TestLogOfAShardIsCut(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"log.segment_bytes": "1MiB", "log.keep_bytes": "2MiB", "log.max_bytes": "5MiB"}})
	leader := c.Leader()
	c.Exec(leader, "CREATE SCHEMA eu", "CREATE TABLE eu.t (v text)")
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", leader)
	c.awaitPreferred(leader)
	c.AwaitEqual()
	away := c.other(leader)
	reader := c.Connect(away)
	must(t, reader, asOperator, "CREATE TEMP TABLE report (n int)")
	was, had := c.replica(away).Incarnation, c.logsOf("eu")[leader].Chosen
	c.KillNow(away, sandbox.Sidecar)
	reader.Close(t.Context()) // Its last commit waits, and must not hold up the new copy.
	c.Exec(leader, slices.Repeat([]string{"INSERT INTO eu.t SELECT repeat(md5(random()::text), 80) FROM generate_series(1, 100)"}, 40)...)
	c.Eventually(2*time.Minute, "the shard's log is cut past "+away, func(context.Context) error {
		c.Exec(leader, "CHECKPOINT")
		logs := c.logsOf("eu")
		for _, region := range c.Others(away) {
			if logs[region].Base <= had+1 {
				return fmt.Errorf("that of %s begins after slot %d", region, logs[region].Base)
			}
		}
		return nil
	})
	c.AllowCopy(away)
	c.StartAgain(away)
	c.replaced(away, was, "region too far behind")
	c.HandOverShard("eu", away)
}
