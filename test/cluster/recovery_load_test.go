package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/replication/entry"
	"quorate/sidecar/operator/recovery"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/test/skip"
)

var (
	recoveryRuns   = flag.Int("recovery.runs", 1, "clusters that TestThreeOfFiveDestroyed destroys")
	recoverySeed   = flag.Uint64("recovery.seed", 1, "of the first of them")
	recoveryWithin = flag.Duration("recovery.within", 2*time.Minute, "from the start of apply until every shard takes writes")
)

// TestThreeOfFiveDestroyed destroys any three regions while clients write in two shards, one of which
// is folded and unfolded all the time in every second run. In every fifth, one survivor's server is down.
func TestThreeOfFiveDestroyed(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	postgrestest.SkipIfShort(t)
	var slowest time.Duration
	kept, lost := 0, 0
	for seed := *recoverySeed; seed < *recoverySeed+uint64(*recoveryRuns); seed++ {
		t.Run(fmt.Sprint("seed_", seed), func(t *testing.T) {
			took, k, l := destroyThree(t, seed)
			slowest, kept, lost = max(slowest, took), kept+k, lost+l
			t.Logf("writes after %v; %d acknowledged commits kept, %d reached no survivor", took.Round(time.Millisecond), k, l)
		})
	}
	t.Logf("recovery: %d runs, writes after at most %v; %d acknowledged commits kept, %d lost", *recoveryRuns, slowest.Round(time.Millisecond), kept, lost)
}

func destroyThree(t *testing.T, seed uint64) (took time.Duration, kept, lost int) {
	rng := rand.New(rand.NewPCG(seed, 0))
	o := Options{WAN: sandbox.WANGlobal, Settings: map[string]string{"log.segment_bytes": "4MiB"}}
	if seed%3 == 0 {
		o.Witnesses = []string{"r5"}
	}
	c := Start(t, o)
	order := slices.Clone(c.Names)
	rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	destroyed, survivors := order[:3], order[3:]
	databases := slices.DeleteFunc(slices.Clone(survivors), func(r string) bool { return slices.Contains(o.Witnesses, r) })
	leader := c.Leader()
	c.Exec(leader, "CREATE SCHEMA eu")
	appenderIn(c, leader, "public")
	appenderIn(c, leader, "eu")
	prefers := fmt.Sprint("r", 1+rng.IntN(4))
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", prefers)
	c.awaitOutput("eu .*"+prefers, "shard", "list")
	if seed%4 >= 2 {
		c.Command("cluster", "adopt")
	}
	appenders := []*Appender{startIn(c, 4, "public"), startIn(c, 4, "eu")}
	for _, a := range appenders {
		defer a.Stop()
		a.AwaitProgress(t, 20, time.Minute)
	}
	moving, stopMoving := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stopMoving()
	if seed%2 == 1 {
		running.Go(func() {
			for i := 0; moving.Err() == nil; i++ {
				exec.CommandContext(moving, filepath.Join(Binaries(t), "paxosctl"), "shard", []string{"fold", "unfold"}[i%2], "eu", "--dir", c.Dir).Run()
			}
		})
	}
	time.Sleep(time.Duration(rng.Int64N(int64(4 * time.Second))))
	t.Logf("destroying %v; %s leads main", destroyed, c.Leader())
	for _, region := range destroyed {
		running.Go(func() {
			// What is on its way is lost with the region.
			if err := errors.Join(c.Partition(t.Context(), region), c.Wipe(t.Context(), region)); err != nil {
				t.Error(err)
			}
		})
	}
	stopMoving()
	running.Wait()

	reached := map[appended]logPlace{}
	appenders[0].Quietly(func() {
		appenders[1].Quietly(func() {
			for _, region := range survivors {
				c.appendedInLog(region, reached)
			}
		})
	})
	seeded := seed%5 == 0 && len(databases) > 1
	if seeded {
		c.AllowCopy(databases[1])
		c.KillNow(databases[1], sandbox.Postgres)
	}
	file, plan := c.planRecovery(destroyed...)
	if seeded && !slices.ContainsFunc(plan.Survivors, func(s recovery.Survivor) bool { return s.Seeded != "" }) {
		t.Errorf("a server is down, and no survivor is to be seeded: %+v", plan.Survivors)
	}
	for _, a := range appenders {
		a.mu.Lock()
		for client, numbers := range a.acked {
			a.acked[client] = slices.DeleteFunc(numbers, func(n int) bool {
				at, ok := reached[appended{a.schema, client, n}]
				if ok && int(at.group) <= len(plan.Shards) && plan.Shards[at.group-1].GivenUp > 0 && uint64(at.slot) > plan.Shards[at.group-1].Slot {
					t.Logf("commit (%d, %d) in %s reached a survivor without its past, as the plan says", client, n, a.schema)
					ok = false
				}
				if !ok {
					lost++
				}
				return !ok
			})
		}
		a.mu.Unlock()
		kept += a.Acked()
	}
	begun := time.Now()
	before := []int{appenders[0].Acked(), appenders[1].Acked()}
	t.Log(c.ctl("recover", "apply", file, "--accept-data-loss"))
	c.Eventually(2*time.Minute, "writes in both shards", func(context.Context) error {
		if appenders[0].Acked() == before[0] || appenders[1].Acked() == before[1] {
			return fmt.Errorf("%d and %d commits were acknowledged", appenders[0].Acked()-before[0], appenders[1].Acked()-before[1])
		}
		return nil
	})
	if took = time.Since(begun); took > *recoveryWithin {
		t.Errorf("writes went on %v after apply began", took)
	}
	if seeded {
		c.StartAgain(databases[1])
	}
	c.awaitLeaders() // The regions were destroyed at any step of a move, which the survivors may still be completing.
	if c.apart("eu") {
		c.Command("shard", "fold", "eu")
	}
	for _, a := range appenders {
		a.AwaitProgress(t, 20, time.Minute)
	}
	for _, a := range appenders {
		a.Stop()
	}
	c.AwaitEqual(databases...)
	for _, a := range appenders {
		a.Check(t, databases...)
	}
	return took, kept, lost
}

// appended names a commit of an Appender.
type appended struct {
	schema         string
	client, number int
}

// logPlace is the place of an entry.
type logPlace struct {
	group paxosgroup.GroupID
	slot  paxosgroup.Slot
}

// appendedInLog adds the commits that are in the files of a region's log, chosen or not.
func (c *Cluster) appendedInLog(region string, found map[appended]logPlace) {
	c.t.Helper()
	copied := c.t.TempDir()
	segments, _ := filepath.Glob(filepath.Join(c.Region(region).DataDirs["sidecar"], "log", "*.log"))
	for _, path := range segments {
		content, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(filepath.Join(copied, filepath.Base(path)), content, 0o600)
		}
		if err != nil {
			c.t.Fatal(err)
		}
	}
	reader := entry.NewReader(entry.NewRelationCache())
	_, err := slotlog.Inspect(copied, func(r slotlog.Inspected) error {
		if r.Entry.Kind != paxosgroup.KindData || entry.TypeOf(r.Entry.Payload) != entry.TypeTransaction {
			return nil
		}
		p, err := entry.Decode(r.Entry.Payload)
		if err != nil {
			return err
		}
		reader.Reset()
		reader.Feed(p.Body)
		for {
			change, ok, err := reader.Next()
			if !ok {
				return err
			}
			if change.Op == entry.Insert && change.Relation.Name == "appended" {
				client, _ := strconv.Atoi(string(change.New[0].Data))
				number, _ := strconv.Atoi(string(change.New[1].Data))
				found[appended{change.Relation.Schema, client, number}] = logPlace{r.Group, r.Slot}
			}
		}
	})
	if err != nil || len(found) == 0 {
		c.t.Fatalf("the log of %s has %d commits: %v", region, len(found), err)
	}
}

// apart reports whether a shard has a log of its own, according to main's leader.
func (c *Cluster) apart(shard string) bool {
	c.t.Helper()
	r, err := c.desc.Region(c.Leader())
	if err != nil {
		c.t.Fatal(err)
	}
	conn, err := c.dialAdmin(r)
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close()
	list, err := adminpb.NewShardsClient(conn).List(c.t.Context(), &adminpb.ShardListRequest{})
	if err != nil {
		c.t.Fatal(err)
	}
	return slices.ContainsFunc(list.Shards, func(s *adminpb.Shard) bool { return s.Name == shard && s.Apart })
}
