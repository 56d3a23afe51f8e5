package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/tick"
)

// overlappingJobs are workers that open a connection for each transaction, and never leave a gap.
type overlappingJobs struct {
	stop         func()
	acknowledged sync.Map // has the numbers of the jobs
	failure      atomic.Pointer[error]
}

// startJobs starts the workers at the gateways of some regions, and returns when the transactions overlap.
func startJobs(c *Cluster, seed uint64, regions ...string) *overlappingJobs {
	const workers = 8
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	j := &overlappingJobs{stop: func() { cancel(); running.Wait() }}
	for i := range workers {
		dsn, random := c.GatewayAt(regions[i%len(regions)], "gateway", ""), rand.New(rand.NewPCG(seed, uint64(i)))
		running.Go(func() {
			for pause := time.Duration(i) * 300 * time.Millisecond; tick.Sleep(ctx, pause) == nil; pause = 10 * time.Millisecond {
				number := random.Int64()
				if err := runJob(dsn, number, 2*time.Second+time.Duration(random.Int64N(int64(time.Second)))); err != nil {
					j.failure.CompareAndSwap(nil, &err)
				} else {
					j.acknowledged.Store(number, true)
				}
			}
		})
	}
	c.awaitCountIn(c.Leader(), 1, "(SELECT FROM pg_stat_activity WHERE state = 'idle in transaction' HAVING count(*) >= 6) busy")
	return j
}

func runJob(dsn string, number int64, lasts time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, fmt.Sprintf("BEGIN; INSERT INTO jobs VALUES (%d)", number)); err != nil {
		return err
	}
	time.Sleep(lasts)
	_, err = conn.Exec(ctx, "COMMIT")
	return err
}

// finish stops the workers, checks that no acknowledged job is lost, and returns the first error of a job.
func (j *overlappingJobs) finish(c *Cluster) error {
	c.t.Helper()
	j.stop()
	conn := c.Connect(c.Leader())
	for number := range j.acknowledged.Range {
		var there bool
		if err := conn.QueryRow(c.t.Context(), "SELECT EXISTS (SELECT FROM jobs WHERE number = $1)", number).Scan(&there); err != nil || !there {
			c.t.Errorf("job %d was acknowledged, and is lost: %v", number, err)
		}
	}
	if failure := j.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

// One command moves a leader whose transactions leave no gap.
func TestBusyLeaderIsMoved(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE TABLE jobs (number bigint PRIMARY KEY)")
	c.Command("cluster", "adopt")
	c.AwaitEqual()
	const held = "holding new transactions"
	run := func(name string, f func(t *testing.T, c *Cluster, leader string, pauses func() int)) {
		t.Run(name, func(t *testing.T) {
			c := c.in(t)
			leader := c.Leader()
			before := c.logged(leader, held)
			f(t, c, leader, func() int { return c.logged(leader, held) - before })
		})
	}

	run("with one pause", func(t *testing.T, c *Cluster, leader string, pauses func() int) {
		jobs := startJobs(c, 1, c.Names...)
		defer jobs.stop()
		out := c.HandOver(c.other(leader), "--timeout", "25s")
		t.Log(out)
		if err := jobs.finish(c); err != nil || strings.Contains(out, "ended") || pauses() > 1 {
			t.Errorf("after %d pauses, a job got %v: %s", pauses(), err, out)
		}
	})

	run("by force", func(t *testing.T, c *Cluster, leader string, pauses func() int) {
		jobs := startJobs(c, 2, c.Names...)
		defer jobs.stop()
		forgotten := c.viaGateway(leader)
		postgrestest.Exec(t, forgotten, "BEGIN; INSERT INTO jobs VALUES (0)")
		out := c.HandOver(c.other(leader), "--force")
		t.Logf("%s; a job got %v", out, jobs.finish(c))
		if _, err := forgotten.Exec(t.Context(), "COMMIT"); err == nil || pauses() > 0 || !regexp.MustCompile(`open transactions ended: [1-9]`).MatchString(out) {
			t.Errorf("after %d pauses, an open transaction got %v: %s", pauses(), err, out)
		}
	})

	// The first transaction cannot end before the second, which the pause holds.
	inVain := func(t *testing.T, c *Cluster, leader string, pauses func() int, seed uint64, args ...string) {
		others := c.Others(leader)
		jobs := startJobs(c, seed, others...)
		defer jobs.stop()
		ctx, cancel := context.WithCancel(t.Context())
		var nesting sync.WaitGroup
		defer nesting.Wait()
		defer cancel()
		outer, inner := c.viaGateway(others[0]), c.viaGateway(others[1])
		postgrestest.Exec(t, outer, "BEGIN")
		nesting.Go(func() {
			for ctx.Err() == nil {
				_, first := outer.Exec(t.Context(), "ROLLBACK AND CHAIN; INSERT INTO jobs VALUES (0); SELECT pg_sleep(0.5)")
				if _, second := inner.Exec(t.Context(), "SELECT"); first != nil || second != nil {
					t.Errorf("a client that was held: %v", errors.Join(first, second))
					return
				}
			}
		})
		out, err := c.Paxosctl(append(args, "--timeout", "25s", "--max-pause", "5s")...)
		exit, _ := errors.AsType[*exec.ExitError](err)
		if exit == nil || exit.ExitCode() != 9 || !strings.Contains(out, fmt.Sprintf("pid %d ", outer.PgConn().PID())) || c.Leader() != leader || pauses() != 1 {
			t.Errorf("%v after %d pauses: %s", err, pauses(), out)
		}
		cancel()
		nesting.Wait()
		postgrestest.Exec(t, outer, "ROLLBACK")
		if args[0] == "member" {
			out = c.ctl(append(args, "--timeout", "25s")...)
			if !strings.Contains(out, "writes paused for") || c.Leader() == leader {
				t.Errorf("without that client: %s", out)
			}
		}
		if err := jobs.finish(c); err != nil {
			t.Errorf("a job got %v", err)
		}
	}
	run("a pause that runs out", func(t *testing.T, c *Cluster, leader string, pauses func() int) {
		inVain(t, c, leader, pauses, 3, "leader", "transfer", "--to", c.other(leader))
	})
	run("by a drain", func(t *testing.T, c *Cluster, leader string, pauses func() int) {
		inVain(t, c, leader, pauses, 4, "member", "drain", leader)
	})
}
