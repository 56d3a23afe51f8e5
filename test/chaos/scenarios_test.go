package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
)

// Each scenario reproduces one danger step by step, in a cluster of three regions of
// its own.
var scenarios = []struct {
	name string
	play func(t *testing.T, r *run)
}{
	{"promoted_while_behind", promotedWhileBehind},
	{"straggler_across_terms", stragglerAcrossTerms},
	{"waiters_of_a_deposed_leader", waitersOfADeposedLeader},
	{"synchronous_setting_reset", synchronousSettingReset},
	{"slot_lost_on_leader", slotLostOnLeader},
	{"nothing_is_replaced", nothingIsReplaced},
	{"nextval_only_failover", nextvalOnlyFailover},
	{"repair_meets_later_insert", repairMeetsLaterInsert},
	{"undone_and_handed_over_again", undoneAndHandedOverAgain},
	{"crash_of_a_cut_off_leader", crashOfACutOffLeader},
	{"notification_of_a_deposed_leader", notificationOfADeposedLeader},
	{"notification_behind_replay", notificationBehindReplay},
}

// scenarioWithin ends the clients of a scenario that hangs. A client that gave up sooner would
// count as one that was refused.
const scenarioWithin = 5 * time.Minute

// TestScenarios runs the scenarios, in `make test-release`. Package cluster has longer
// forms of most of them, and `make chaos-mutants` runs each with a safeguard switched off.
func TestScenarios(t *testing.T) {
	if !*directed {
		needRelease(t, "package cluster has longer forms of most scenarios")
	}
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			o := options()
			o.Regions = 3
			o.OnDisk = true
			r := newRun(t, cluster.Start(t, o))
			defer r.report()
			s.play(t, r)
		})
	}
}

func (r *run) without(regions ...string) []string {
	var rest []string
	for _, n := range r.Names {
		if !strings.Contains(" "+strings.Join(regions, " ")+" ", " "+n+" ") {
			rest = append(rest, n)
		}
	}
	return rest
}

// ask returns the only value of the only row.
func ask[T any](r *run, region, sql string, args ...any) (value T, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, r.DSN(region))
	if err != nil {
		return value, err
	}
	defer conn.Close(context.Background())
	err = conn.QueryRow(ctx, sql, args...).Scan(&value)
	return value, err
}

// A follower's replay is blocked, and then that follower has to lead. It must not show
// or accept anything before it has caught up.
func promotedWhileBehind(t *testing.T, r *run) {
	lead := r.Leader()
	// A promotion ends the readers at once. The sleep keeps replay behind for some seconds after that.
	r.Exec(lead, `CREATE TABLE step (id int PRIMARY KEY CHECK (id % 20 <> 0 OR pg_sleep(0.5) IS NOT NULL))`, `INSERT INTO step VALUES (0)`)
	r.AwaitEqual()
	const steps = 200
	var readers []*pgx.Conn
	for _, region := range r.without(lead) {
		conn := r.Connect(region)
		if _, err := conn.Exec(context.Background(), `BEGIN; LOCK TABLE step IN ACCESS SHARE MODE; SELECT FROM step`); err != nil {
			t.Fatal(err)
		}
		readers = append(readers, conn)
	}
	// Replay waits for readers before it changes a table's definition.
	r.Exec(lead, `ALTER TABLE step ADD COLUMN more int`)
	for i := 20; i <= steps; i += 20 {
		// A schema change ends replay's batch, so that the promotion gets a turn between them.
		r.Exec(lead, fmt.Sprintf(`INSERT INTO step SELECT n FROM generate_series(%d, %d) n`, i-19, i), fmt.Sprintf(`COMMENT ON TABLE step IS '%d rows'`, i))
	}
	r.KillNow(lead, sandbox.Both)
	next := r.Leader(r.without(lead)...)
	conn := r.Connect(next)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var n int
	// A write first: it is refused until this region leads.
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `INSERT INTO step VALUES (-1)`); err != nil {
			return err
		}
		return tx.QueryRow(ctx, `SELECT count(*) FROM step WHERE id > 0`).Scan(&n)
	})
	if err == nil && n != steps {
		r.violate("%s leads and holds %d of %d rows that were acknowledged", next, n, steps)
	}
	for _, reader := range readers {
		reader.Close(context.Background())
	}
	r.StartAgain(lead)
	r.same()
}

// same waits until the regions are equal.
func (r *run) same() {
	if err := r.eventually(context.Background(), *within, r.equal); err != nil {
		r.violate("the regions do not become equal: %v; %s", err, r.states(context.Background()))
	}
}

func (r *run) hand(to string) {
	r.Eventually(time.Minute, "leadership for "+to, func(ctx context.Context) error {
		if lead := r.Leader(); lead != to {
			return errors.Join(r.handOver(ctx, lead, to), errors.New("handed over, not seen to lead"))
		}
		return nil
	})
}

// A transaction holds a row lock while another region leads and writes conflicting
// rows; then its region leads again.
func stragglerAcrossTerms(t *testing.T, r *run) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE parent (id int PRIMARY KEY)`, `CREATE TABLE child (id int PRIMARY KEY, parent int NOT NULL REFERENCES parent)`,
		`INSERT INTO parent SELECT generate_series(1, 20)`)
	r.AwaitEqual()
	next := r.without(lead)[0]
	straggler := r.Connect(lead)
	ctx, cancel := context.WithTimeout(context.Background(), scenarioWithin)
	defer cancel()
	if _, err := straggler.Exec(ctx, `BEGIN; SELECT FROM parent WHERE id = 1 FOR UPDATE`); err != nil {
		t.Fatal(err)
	}
	r.hand(next)
	r.Exec(next, `INSERT INTO child VALUES (1, 2)`)
	r.AwaitEqual()
	r.hand(lead)
	if _, err := straggler.Exec(ctx, `DELETE FROM parent WHERE id = 1`); err == nil {
		if _, err = straggler.Exec(ctx, `COMMIT`); err == nil {
			r.violate("a transaction that began before another region led committed after it")
		}
	}
	r.same()
	for _, region := range r.Names {
		if n, err := ask[int](r, region, `SELECT count(*)::int FROM child WHERE parent NOT IN (SELECT id FROM parent)`); err != nil || n != 0 {
			r.violate("%s holds %d children without a parent, %v", region, n, err)
		}
	}
}

// Clients wait in COMMIT at a leader that is cut off. Another region leads, and the
// link heals. None of the waiting clients may get success, and no client may see their
// rows.
func waitersOfADeposedLeader(t *testing.T, r *run) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE told (id int PRIMARY KEY)`)
	r.AwaitEqual()
	r.Do("partition", func(ctx context.Context) error { return r.Partition(ctx, lead) })
	const waiters = 5
	var told atomic.Int32
	var waiting sync.WaitGroup
	ctx, cancel := context.WithTimeout(context.Background(), scenarioWithin)
	defer cancel()
	for i := range waiters {
		conn := r.Connect(lead)
		waiting.Go(func() {
			if _, err := conn.Exec(ctx, `INSERT INTO told VALUES ($1)`, i); err == nil {
				told.Add(1)
			}
		})
	}
	next := r.Leader(r.without(lead)...)
	r.Exec(next, `INSERT INTO told VALUES (100)`)
	looking, stop := context.WithCancel(ctx)
	var seen atomic.Int32
	var looked sync.WaitGroup
	for range 2 {
		looked.Go(func() {
			for looking.Err() == nil {
				conn, err := connect(ctx, r.DSN(lead), nil)
				for err == nil && looking.Err() == nil {
					var n int32
					err = conn.QueryRow(ctx, `SELECT count(*) FROM told WHERE id < 100`).Scan(&n)
					seen.Add(n)
					sleep(looking, time.Millisecond)
				}
				if conn != nil {
					conn.Close(context.Background())
				}
				sleep(looking, time.Millisecond)
			}
		})
	}
	r.Do("heal", func(ctx context.Context) error { return r.Heal(ctx) })
	r.same()
	stop()
	looked.Wait()
	waiting.Wait()
	if n := told.Load(); n > 0 {
		r.violate("%d clients got success for commits that were not chosen", n)
	}
	if n := seen.Load(); n > 0 {
		r.violate("rows that were not chosen were seen %d times", n)
	}
	for _, region := range r.Names {
		if n, err := ask[int](r, region, `SELECT count(*)::int FROM told`); err != nil || n != 1 {
			r.violate("%s holds %d rows instead of 1, %v", region, n, err)
		}
	}
}

// A user resets synchronous_standby_names. Soon no COMMIT may return that a quorum does
// not have.
func synchronousSettingReset(t *testing.T, r *run) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE waited (id int PRIMARY KEY)`)
	r.AwaitEqual()
	conn := r.Connect(lead)
	ctx, cancel := context.WithTimeout(context.Background(), scenarioWithin)
	defer cancel()
	var done bool
	if _, err := conn.Exec(ctx, `ALTER SYSTEM RESET synchronous_standby_names`); err != nil {
		t.Fatal(err)
	}
	if err := conn.QueryRow(ctx, `SELECT pg_reload_conf()`).Scan(&done); err != nil {
		t.Fatal(err)
	}
	// If the setting does not come back, the commits below show what that costs.
	if err := r.eventually(ctx, *within, func(ctx context.Context) error { return r.synchronous(ctx, lead) }); err != nil {
		r.note("%v", err)
	}
	r.Do("partition", func(ctx context.Context) error { return r.Partition(ctx, lead) })
	for i := range 3 {
		opCtx, cancel := context.WithTimeout(ctx, time.Second)
		conn, err := pgx.Connect(opCtx, r.DSN(lead))
		if err == nil {
			_, err = conn.Exec(opCtx, `INSERT INTO waited VALUES ($1)`, i)
			conn.Close(context.Background())
		}
		cancel()
		if err == nil {
			r.violate("a COMMIT returned in a region that is cut off")
		}
	}
	r.Leader(r.without(lead)...)
	r.Do("heal", func(ctx context.Context) error { return r.Heal(ctx) })
	r.same()
}

// synchronous returns nil if synchronous_standby_names is in a region's configuration files and in force.
func (r *run) synchronous(ctx context.Context, region string) error {
	conn, err := pgx.Connect(ctx, r.DSN(region))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var set bool
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_file_settings WHERE name = 'synchronous_standby_names' AND setting <> '')
		AND EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum'))`).Scan(&set)
	if err != nil || !set {
		return errors.Join(errors.New("synchronous_standby_names is not in force in "+region), err)
	}
	// The checkpointer tells backends of the setting, and reads it before it begins a checkpoint.
	_, err = conn.Exec(ctx, `CHECKPOINT`)
	return err
}

// The leader's replication slot is dropped while its sidecar is down, and its server
// commits: no sidecar captured these commits, so they must not stay.
func slotLostOnLeader(t *testing.T, r *run) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE lost (id int PRIMARY KEY)`)
	r.AwaitEqual()
	r.AllowCopy(lead)
	r.KillNow(lead, sandbox.Sidecar)
	r.Eventually(time.Minute, "the slot dropped", func(ctx context.Context) error {
		var n int
		if err := r.maintenance(ctx, lead, `SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots WHERE database = 'app'`, &n); err != nil || n != 1 {
			return fmt.Errorf("%d slots: %w", n, err)
		}
		return nil
	})
	r.Exec(lead, `SET synchronous_commit = local; INSERT INTO lost VALUES (1)`) // the fence is as the sidecar left it
	r.StartAgain(lead)
	r.Exec(r.Leader(), `INSERT INTO lost VALUES (2)`)
	r.same()
}

// Followers apply the leader's commits, and one restarts meanwhile. None of this is a
// reason to replace a database.
func nothingIsReplaced(t *testing.T, r *run) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE applied (id int PRIMARY KEY)`)
	for i := range 30 {
		if i == 15 {
			r.KillNow(r.without(lead)[0], sandbox.Both)
			r.StartAgain(r.without(lead)[0])
		}
		r.Exec(lead, fmt.Sprintf(`INSERT INTO applied VALUES (%d)`, i))
	}
	r.same()
	for _, region := range r.Names {
		b, err := os.ReadFile(r.Region(region).LogDir + "/quorate.log")
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(b), "database must be re-seeded") {
			r.violate("the database of %s was to be replaced", region)
		}
	}
}

// Clients draw many values and write nothing; the leader dies. No value may be handed
// out a second time.
func nextvalOnlyFailover(t *testing.T, r *run) {
	r.Exec(r.Leader(), `CREATE SEQUENCE many`, `CREATE TABLE fenced (id int PRIMARY KEY)`)
	r.AwaitEqual()
	const batch = 20_000
	var mu sync.Mutex
	highest, lowest := int64(0), int64(0)
	draw := func(region string, id int) (first, last int64, err error) {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		conn, err := pgx.Connect(ctx, r.DSN(region))
		if err != nil {
			return 0, 0, err
		}
		defer conn.Close(context.Background())
		err = conn.QueryRow(ctx, `SELECT min(v), max(v) FROM (SELECT nextval('many') AS v FROM generate_series(1, $1::int)) s`, batch).Scan(&first, &last)
		return first, last, err
	}
	for round := range 4 {
		lead := r.Leader()
		stop := make(chan struct{})
		var drawing sync.WaitGroup
		for range 2 {
			drawing.Go(func() {
				for i := 0; ; i++ {
					select {
					case <-stop:
						return
					default:
					}
					if _, last, err := draw(lead, i); err == nil {
						mu.Lock()
						highest = max(highest, last)
						mu.Unlock()
					}
				}
			})
		}
		r.Eventually(time.Minute, "values of "+lead, func(context.Context) error {
			mu.Lock()
			defer mu.Unlock()
			if highest < lowest+20*batch {
				return fmt.Errorf("it has handed out %d", highest-lowest)
			}
			return nil
		})
		cutOff := round%2 == 1
		if cutOff {
			value := r.leapWhileCutOff(lead)
			mu.Lock()
			highest = max(highest, value)
			mu.Unlock()
		}
		r.KillNow(lead, sandbox.Both)
		close(stop)
		drawing.Wait()
		next := r.Leader(r.without(lead)...)
		r.Eventually(time.Minute, "a value of the next leader", func(context.Context) (err error) {
			lowest, _, err = draw(next, round)
			return err
		})
		if lowest <= highest {
			r.violate("%s hands out %d, and %s had handed out values up to %d and acknowledged them", next, lowest, lead, highest)
		}
		// Not before the election: the links would deliver what they have held back, and with it the mark for the leap.
		if cutOff {
			r.Do("heal", func(ctx context.Context) error { return r.Heal(ctx, lead) })
		}
		r.StartAgain(lead)
		r.AwaitEqual()
	}
}

// leapWhileCutOff cuts the leader off, and at once draws a value that no mark can cover. It returns
// that value if it was acknowledged, and otherwise 0.
func (r *run) leapWhileCutOff(lead string) (value int64) {
	conn := r.Connect(lead)
	r.Do("partition", func(ctx context.Context) error { return r.Partition(ctx, lead) })
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	// The end of ctx closes the connection, so the success of a cancelled COMMIT is never read.
	if err := conn.QueryRow(ctx, `SELECT setval('many', nextval('many') + 1000000000)`).Scan(&value); err != nil {
		return 0
	}
	return value
}

// repairOf cuts the leader off with commits that wait, lets another region write to the
// same rows, and reconnects the first one, whose name it returns. That region must be
// repaired and not re-seeded, which the returned function checks.
func (r *run) repairOf(divergent string, chosen ...string) (region string, seeded func()) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE undone (id int PRIMARY KEY, u int UNIQUE, n int)`, `INSERT INTO undone SELECT i, i, 0 FROM generate_series(1, 20) i`)
	r.AwaitEqual()
	const incarnation = `SELECT incarnation FROM quorate.identity`
	before, err := ask[int64](r, lead, incarnation)
	if err != nil {
		r.violate("%v", err)
	}
	conn := r.Connect(lead)
	r.Do("partition", func(ctx context.Context) error { return r.Partition(ctx, lead) })
	ended := make(chan error, 1)
	ctx, cancel := context.WithTimeout(context.Background(), scenarioWithin)
	go func() {
		defer cancel()
		_, err := conn.Exec(ctx, divergent)
		ended <- err
	}()
	next := r.Leader(r.without(lead)...)
	r.Exec(next, chosen...)
	r.Do("heal", func(ctx context.Context) error { return r.Heal(ctx) })
	r.same()
	if err := <-ended; err == nil {
		r.violate("a client got success for a commit that was not chosen")
	}
	return lead, func() {
		if now, err := ask[int64](r, lead, incarnation); err != nil {
			r.violate("%v", err)
		} else if now != before {
			r.violate("%s was re-seeded, not repaired", lead)
		}
	}
}

// The log inserts and changes a row that exists, as a divergent insert, in the region
// that replays it.
func repairMeetsLaterInsert(t *testing.T, r *run) {
	_, seeded := r.repairOf(`INSERT INTO undone VALUES (100, 100, 1)`, `INSERT INTO undone VALUES (100, 101, 2)`, `UPDATE undone SET u = 100 WHERE id = 100`)
	seeded()
}

// The server crashes after a repair, and sends the undone commits again.
func undoneAndHandedOverAgain(t *testing.T, r *run) {
	region, seeded := r.repairOf(`UPDATE undone SET n = 1 WHERE id < 10`, `UPDATE undone SET n = 2 WHERE id > 5`)
	seeded()
	r.KillNow(region, sandbox.Both)
	r.StartAgain(region)
	r.same()
	seeded()
}
