package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/backup"
	"quorate/deploy/sandbox"
	"quorate/replication/feed"
	"quorate/sidecar/operator/recovery"
	"quorate/sidecar/operator/recovery/recoverypb"
	"quorate/test/skip"
)

// planRecovery saves the plan for the loss of regions, and returns its file and what it says.
func (c *Cluster) planRecovery(lost ...string) (string, *recovery.Summary) {
	c.t.Helper()
	return c.planWith("--lost", strings.Join(lost, ","))
}

// planWith saves the plan of a recovery with one option in a file.
func (c *Cluster) planWith(option, value string) (string, *recovery.Summary) {
	c.t.Helper()
	text, file := c.ctl("recover", "plan", option, value), filepath.Join(c.Dir, "plan")
	c.t.Log(text)
	plan, err := recovery.ParseSummary([]byte(text))
	if err == nil {
		err = os.WriteFile(file, []byte(text), 0o600)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return file, plan
}

func (c *Cluster) separate(regions ...string) {
	c.t.Helper()
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, regions...) })
}

// commitLost returns the id of a transaction, and the value that it drew.
func (c *Cluster) commitLost(region string) (id string, value int64) {
	c.t.Helper()
	conn := c.Connect(region)
	c.Do("commit", func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, "INSERT INTO orders (note) SELECT 'lost' FROM generate_series(1, 20000)"); err != nil {
				return err
			}
			return tx.QueryRow(ctx, "SELECT quorate.transaction_id(), currval('orders_id_seq')").Scan(&id, &value)
		})
	})
	return id, value
}

// TestRecovery loses three of five regions of a cluster that follows its files. One database and a witness survive.
func TestRecovery(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Witnesses: []string{"r5"}, Feed: true})
	lost, planArgs := []string{"r1", "r2", "r3"}, []string{"recover", "plan", "--lost", "r1,r2,r3"}
	c.HandOver("r1")
	c.Exec("r1", "CREATE TABLE orders (id bigserial PRIMARY KEY, note text)", "CREATE PUBLICATION shop FOR TABLE orders", "INSERT INTO orders (note) VALUES ('everywhere')")
	c.AllowSlots("copier", "--tables", "by-name")
	consistent, _ := createSlot(t, c.replicate("copier", "r1"), "shop", "", "nothing")
	c.AwaitEqual("r1", "r2", "r3", "r4")
	var lostID string
	var lostValue int64

	c.scenario(t, "refused_while_not_needed", func(t *testing.T, c *Cluster) {
		c.refuses("still answers", planArgs...)
		c.refuses("r9, which is no member", "recover", "plan", "--lost", "r9")
		c.KillNow("r3", sandbox.Sidecar)
		c.refuses("are a quorum", "recover", "plan", "--lost", "r3")
		c.StartAgain("r3")
	})
	c.scenario(t, "only_the_witness_has_it", func(t *testing.T, c *Cluster) {
		c.separate("r4")
		leader := c.Leader(lost...)
		c.Exec(leader, "INSERT INTO orders (note) SELECT 'witness' || repeat(' ', 2000) FROM generate_series(1, 1500)")
		chosen := c.replica(leader).Chosen
		c.Eventually(time.Minute, "the witness has the commit", func(context.Context) error {
			if has := c.replica("r5").Chosen; has < chosen {
				return fmt.Errorf("it is at slot %d of %d", has, chosen)
			}
			return nil
		})
		c.separate("r5")
		lostID, lostValue = c.commitLost(c.Leader(lost...))
		for _, region := range lost {
			c.KillNow(region, sandbox.Both)
			c.Do("reset", func(ctx context.Context) error { return c.ResetConnections(ctx, region) })
		}
		c.refuses("Every region that is not lost must take part", planArgs...)
		c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		c.awaitOutput("survivors", planArgs...)
		file, _ := c.planRecovery(lost...)
		c.refuses("give --accept-data-loss", "recover", "apply", file)
		t.Log(c.ctl("recover", "apply", file, "--accept-data-loss"))
		if got := query[string](c, "r4", "SELECT string_agg(n || ' ' || note, ', ' ORDER BY note) FROM (SELECT trim(note) note, count(*) n FROM orders GROUP BY 1) o"); got != "1 everywhere, 1500 witness" {
			t.Errorf("r4 has the orders %s", got)
		}
		if out := c.ctl("recover", "apply", file, "--accept-data-loss"); !strings.Contains(out, "an earlier attempt has decided") {
			t.Errorf("apply, repeated:\n%s", out)
		}
	})
	c.scenario(t, "lost_commits_leave_no_trap", func(t *testing.T, c *Cluster) {
		draw := func() int64 {
			return query[int64](c, "r4", "INSERT INTO orders (note) VALUES ('recovered') RETURNING id")
		}
		first := draw()
		if first <= lostValue {
			t.Errorf("order %d follows the lost order %d", first, lostValue)
		}
		c.awaitOutcome("r4", lostID, "unknown")
		wantCode(t, "read a slot from before the recovery", startStream(t.Context(), c.replicate("copier", "r4"), "shop", consistent), "55000")
		js := c.jetStream(t, "r4")
		c.Eventually(2*time.Minute, "a new stream", func(ctx context.Context) error {
			all, err := readFeed(ctx, js, feed.StreamName(c.desc.Cluster, "main"))
			if err == nil && (len(all) != 2 || all[0].Op != "gap" || all[1].New["note"] != "recovered") {
				err = fmt.Errorf("it has %d messages, first %+v", len(all), all[:min(2, len(all))])
			}
			return err
		})
		c.KillNow("r4", sandbox.Sidecar)
		c.StartAgain("r4")
		c.Leader("r4")
		if next := draw(); next > first+100_000 {
			t.Errorf("order %d follows order %d: the sequence has skipped its margin again", next, first)
		}
		c.awaitOutput("recover apply", "history", "--addr", c.desc.Regions[3].Admin)
	})
	c.scenario(t, "lost_majority_returns", func(t *testing.T, c *Cluster) {
		for _, region := range lost {
			c.StartAgain(region)
		}
		for i, region := range lost {
			c.awaitOutput("retired:", "status", "--addr", c.desc.Regions[i].Admin)
			c.Eventually(time.Minute, region+" closes its database", func(ctx context.Context) error {
				if _, err := queryIn[int](ctx, c.DSN(region), "SELECT 1"); sqlState(err) != "55000" {
					return fmt.Errorf("a client gets %v", err)
				}
				return nil
			})
		}
		c.separate(lost...)
		c.KillNow("r1", sandbox.Sidecar)
		c.StartAgain("r1")
		c.awaitOutput("retired:", "status", "--addr", c.desc.Regions[0].Admin)
		c.Exec(c.Leader("r4"), "INSERT INTO orders (note) VALUES ('after')")
	})
	c.scenario(t, "no_database_survives", func(t *testing.T, c *Cluster) {
		c.KillNow("r4", sandbox.Both)
		c.refuses("no surviving database can be continued", "recover", "plan", "--lost", "r4", "--addr", c.desc.Regions[4].Admin)
	})
}

// interruptedApply runs a recovery until so many calls of a method have succeeded, and then makes no further call.
func (c *Cluster) interruptedApply(via string, plan *recovery.Summary, method string, calls int32) {
	c.t.Helper()
	how, err := c.desc.Transport(c.Dir)
	region, unknown := c.desc.Region(via)
	if err := errors.Join(err, unknown); err != nil {
		c.t.Fatal(err)
	}
	var made atomic.Int32
	conn, err := grpc.NewClient(region.Admin, grpc.WithTransportCredentials(how), grpc.WithNoProxy(),
		grpc.WithUnaryInterceptor(func(ctx context.Context, m string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, o ...grpc.CallOption) error {
			if made.Load() >= calls {
				return status.Error(codes.Aborted, "interrupted")
			}
			err := invoke(ctx, m, req, reply, cc, o...)
			if m == method && (err == nil || m == recoverypb.Recovery_Switch_FullMethodName) { // whose answer the restart may cut off
				made.Add(1)
			}
			return err
		}))
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close()
	coordinator := &recovery.Coordinator{Conn: conn, Say: func(string) {}, OpenStore: func(_, id string) (*backup.Archive, error) {
		source := c.BackupSource()
		source.ClusterID = id
		return source.Open(c.t.Context())
	}}
	if _, err := coordinator.Apply(c.t.Context(), plan); err == nil || made.Load() < calls {
		c.t.Fatalf("apply, to be interrupted after %s: %v", method, err)
	}
}

// TestRecoveryInterrupted loses the only region that has the last commits, in a cluster with a record
// and backups. Its quorums need every region for an election.
func TestRecoveryInterrupted(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Phase1: 3, Phase2: 1, Durability: new(0), Backup: true, OrdinaryRole: true})
	survivors := []string{"r2", "r3"}
	c.Command("cluster", "adopt")
	c.HandOver("r1")
	c.Exec("r1", "CREATE TABLE orders (id serial PRIMARY KEY, note text)", "INSERT INTO orders (note) VALUES ('everywhere')")
	c.AwaitEqual()
	c.separate("r1")
	c.Exec("r1", "INSERT INTO orders (note) VALUES ('archived')")
	c.ctl("backup", "now", "--log-only", "--addr", c.desc.Regions[0].Admin)
	c.KillNow("r1", sandbox.Both)
	file, plan := c.planRecovery("r1")
	restart := func(c *Cluster) {
		for _, region := range survivors {
			c.KillNow(region, sandbox.Sidecar)
		}
		for _, region := range survivors {
			c.StartAgain(region)
		}
	}

	c.scenario(t, "less_than_planned_is_refused", func(t *testing.T, c *Cluster) {
		if plan.Shards[0].FromStore == 0 {
			t.Fatal("the plan takes nothing from the store")
		}
		less := *plan
		less.WithoutStore = true
		path := filepath.Join(c.Dir, "less")
		if err := os.WriteFile(path, []byte(less.Text()), 0o600); err != nil {
			t.Fatal(err)
		}
		c.refuses("would now keep less", "recover", "apply", path, "--accept-data-loss")
		c.refuses("--without-store", "recover", "plan", "--lost", "r1", "--from", t.TempDir())
	})
	c.scenario(t, "cancelled", func(t *testing.T, c *Cluster) {
		c.interruptedApply("r2", plan, recoverypb.Recovery_Seal_FullMethodName, 2)
		c.awaitOutput("frozen", "status", "--addr", c.desc.Regions[2].Admin)
		c.KillNow("r3", sandbox.Sidecar)
		c.refuses("cannot be taken back without it", "recover", "cancel")
		c.StartAgain("r3")
		c.awaitOutput("frozen", "status", "--addr", c.desc.Regions[2].Admin)
		c.ctl("recover", "cancel")
		if out := c.ctl("recover", "cancel"); !strings.Contains(out, "no region that answers is frozen") {
			t.Errorf("a second recover cancel prints: %s", out)
		}
	})
	c.scenario(t, "killed_at_each_step_of_recovery", func(t *testing.T, c *Cluster) {
		for _, method := range []string{
			recoverypb.Recovery_Freeze_FullMethodName, recoverypb.Recovery_Append_FullMethodName, recoverypb.Recovery_Seal_FullMethodName, recoverypb.Recovery_Switch_FullMethodName,
		} {
			c.interruptedApply("r2", plan, method, 1)
			restart(c)
		}
		t.Log(c.ctl("recover", "apply", file, "--accept-data-loss"))
		c.Exec(c.Leader(survivors...), "INSERT INTO orders (note) VALUES ('recovered')")
		c.AwaitEqual(survivors...)
		if got := query[string](c, "r3", "SELECT string_agg(note, ' ' ORDER BY id) FROM orders"); got != "everywhere archived recovered" {
			t.Errorf("r3 has the orders %q", got)
		}
	})
	c.scenario(t, "goes_on_as_a_cluster", func(t *testing.T, c *Cluster) {
		if out := c.ctl("cluster", "show"); strings.Contains(out, "r1") {
			t.Errorf("the record still has r1:\n%s", out)
		}
		next := c.other("r1", c.Leader(survivors...))
		c.HandOver(next)
		if id := query[int](c, next, "INSERT INTO orders (note) VALUES ('handed over') RETURNING id"); id < 1_000_000 || id > 1_100_000 {
			t.Errorf("the second leader hands out %d, after a margin of a million", id)
		}
		c.ctl("verify")
		c.Eventually(2*time.Minute, "an image in a new archive", func(ctx context.Context) error {
			ids, err := os.ReadDir(c.BackupSource().From)
			i := slices.IndexFunc(ids, func(d os.DirEntry) bool { return d.Name() != plan.ClusterID && len(d.Name()) == len(plan.ClusterID) })
			if i < 0 {
				return errors.Join(errors.New("there is no new archive"), err)
			}
			source := c.BackupSource()
			source.ClusterID = ids[i].Name()
			archive, err := source.Open(ctx)
			if err != nil {
				return err
			}
			if images, _, err := archive.Images(ctx); len(images) == 0 {
				return errors.Join(errors.New("it has no image"), err)
			}
			return nil
		})
	})
	c.scenario(t, "lost_region_returns", func(t *testing.T, c *Cluster) {
		c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		c.StartAgain("r1")
		c.awaitOutput("retired:", "status", "--addr", c.desc.Regions[0].Admin)
	})
}
