package differential

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// Replay may need this many times the leader's processor time for the same rows, or the floor.
const (
	costFactor = 3
	costFloor  = 100 * time.Millisecond
)

// burstRows is so many that a plan which reads the table for each row needs several times the floor, and so few that a lookup
// by key needs a fraction of it. Between the two there is room for a busy machine, whose caches are cold.
const burstRows = 3000

// shapes are the ways in which replay can find a row. Every table has the columns id, part and state.
var shapes = []string{
	"CREATE TABLE queue# (id bigint PRIMARY KEY, part int, state text) WITH (autovacuum_enabled = off)",
	"CREATE TABLE queue# (id bigint, part int, state text, PRIMARY KEY (part, id)) WITH (autovacuum_enabled = off); CREATE INDEX ON queue# (part)",
	"CREATE TABLE queue# (id {text|numeric} PRIMARY KEY, part int, state text) WITH (autovacuum_enabled = off); CREATE INDEX ON queue# (state)",
	"CREATE TABLE queue# (id bigint PRIMARY KEY, part int, state text, a varchar(8000), b varchar(8000), c varchar(8000), d varchar(8000), e varchar(8000), " +
		"f varchar(8000), g varchar(8000), h varchar(8000), i varchar(8000), j varchar(8000), k varchar(8000), l varchar(8000), m varchar(8000), " +
		"n varchar(8000), o varchar(8000), p varchar(8000), q varchar(8000)) WITH (autovacuum_enabled = off)",
	"CREATE TABLE queue# (id bigint NOT NULL, part int, state text) WITH (autovacuum_enabled = off); CREATE UNIQUE INDEX queue#_id ON queue# (id); " +
		"ALTER TABLE queue# REPLICA IDENTITY USING INDEX queue#_id",
	"CREATE TABLE queue# (id bigint PRIMARY KEY, part int, state text) WITH (autovacuum_enabled = off); ALTER TABLE queue# REPLICA IDENTITY FULL",
	"CREATE TABLE queue# (id bigint PRIMARY KEY, part int, state text) PARTITION BY RANGE (id); " +
		"CREATE TABLE queue#_all PARTITION OF queue# DEFAULT WITH (autovacuum_enabled = off)",
}

// falsehoods give a table statistics that will be false when the burst comes. The leader runs what is before, then each
// region takes its sample, and then the leader runs what is after.
var falsehoods = []struct{ before, sample, after string }{
	{"INSERT INTO queue# VALUES (0, 0, 'waits')", "VACUUM {ANALYZE |}queue#", ""},
	{"", "{VACUUM|ANALYZE} queue#", ""},
	{"", "", ""},
	{"INSERT INTO queue# SELECT -g, -g, g FROM generate_series(100, 600) g", "ANALYZE queue#", "DELETE FROM queue#"},
	{"ALTER TABLE queue# ALTER id SET (n_distinct = 1); INSERT INTO queue# SELECT -g, -g, g FROM generate_series(100, 200) g", "ANALYZE queue#", ""},
	{"INSERT INTO queue# SELECT -g, 0, 'old' FROM generate_series(100, 900) g; DELETE FROM queue# WHERE id::bigint > -900", "VACUUM ANALYZE queue#", ""},
}

// bursts draws three tables that get many rows after their statistics were taken. Consecutive rounds go through all falsehoods.
func bursts(r *rand.Rand, round uint64) (all []func(*player)) {
	for f := range family(3) {
		falsehood := falsehoods[(3*round+uint64(f))%uint64(len(falsehoods))]
		create := f.fill(r, one(r, shapes)+"; "+falsehood.before)
		sample, after := f.fill(r, falsehood.sample), f.fill(r, falsehood.after)
		changes := func(rows int) []string {
			return []string{
				f.fill(r, fmt.Sprintf("INSERT INTO queue# (id, part, state) SELECT g, 1, 'new' FROM generate_series(1, %d) g", rows)),
				f.fill(r, "UPDATE queue# SET state = 'done' WHERE part = 1"),
				f.fill(r, "DELETE FROM queue# WHERE part = 1"),
			}
		}
		// A trickle before the burst lets replay prepare its statements while the statistics are still true.
		trickle, burst := one(r, [][]string{nil, changes(20), changes(20)}), changes(burstRows)
		if r.IntN(4) == 0 {
			burst = []string{strings.Join(burst[:2], "; "), burst[2]}
		}
		all = append(all, func(p *player) {
			p.commitAll()
			if p.migrator().run(create) != nil {
				return
			}
			if p.failure = p.awaitReplay(nil); p.failure != nil {
				return
			}
			if sample != "" {
				p.tell("in each region: %s", sample)
				for _, region := range p.Names {
					p.Exec(region, "SET search_path = "+pgx.Identifier{p.owner}.Sanitize()+", public", sample)
				}
			}
			if after != "" {
				p.migrator().run(after)
			}
			for _, sql := range trickle {
				p.migrator().run(sql)
			}
			p.failure = p.awaitReplay(nil)
			for i := 0; i < len(burst) && p.failure == nil; i++ {
				p.failure = p.measure(burst[i])
			}
		})
	}
	return all
}

// cost is the processor time of one statement.
type cost struct {
	sql              string
	leader, follower time.Duration
}

// share is the part of its bound that the follower has used.
func (c cost) share() float64 {
	return float64(c.follower) / float64(max(costFactor*c.leader, costFloor))
}

func (c cost) String() string {
	return fmt.Sprintf("%v in a follower and %v on the leader for %s", c.follower.Round(time.Millisecond), c.leader.Round(time.Millisecond), c.sql)
}

// measure runs a statement when the followers have nothing else to apply, and compares the processor time of its backend
// with that of the backends that replay it. It leaves the sidecars out, because their timers cost more the longer the wait is.
// All followers do the same work, and a busy machine can only add to its cost, so the cheapest follower counts.
func (p *player) measure(sql string) error {
	s, followers := p.migrator(), p.Others(p.leader)
	before := map[uint32]time.Duration{}
	for _, region := range followers {
		maps.Copy(before, p.replayTimes(region))
	}
	begun, errBegun := processorTime(s.PgConn().PID())
	if s.run(sql) != nil {
		return errors.New("the leader has refused a burst of rows")
	}
	ended, errEnded := processorTime(s.PgConn().PID())
	if err := errors.Join(errBegun, errEnded); err != nil {
		return err
	}
	c := cost{sql: sql, leader: ended - begun}
	check := func() error {
		for i, region := range followers {
			var used time.Duration
			for pid, total := range p.replayTimes(region) {
				used += total - before[pid]
			}
			if i == 0 || used < c.follower {
				c.follower = used
			}
		}
		if c.share() > 1 {
			return fmt.Errorf("replay needs too much processor time\n%s", c)
		}
		return nil
	}
	err := p.awaitReplay(check)
	if err == nil {
		err = check()
	}
	if err == nil && c.follower <= 0 {
		err = fmt.Errorf("no backend of replay was found that has used processor time: %s", c)
	}
	p.tell("%s", c)
	if c.share() > p.tally.dearest.share() {
		p.tally.dearest = c
	}
	return err
}

// replayTimes returns the processor time of each backend that replays in a region. It leaves out one that has just ended.
func (w *world) replayTimes(region string) map[uint32]time.Duration {
	rows, _ := w.observer(region).Query(w.t.Context(), "SELECT pid FROM pg_stat_activity WHERE application_name = 'quorate replay'")
	pids, err := pgx.CollectRows(rows, pgx.RowTo[uint32])
	if err != nil {
		w.t.Fatalf("list the backends of replay in %s: %v", region, err)
	}
	times := map[uint32]time.Duration{}
	for _, pid := range pids {
		if used, err := processorTime(pid); err == nil {
			times[pid] = used
		}
	}
	return times
}

// processorTime returns for how long a process has run, which leaves out the time in which it has waited for a processor.
func processorTime(pid uint32) (used time.Duration, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
	if err == nil {
		_, err = fmt.Sscan(string(text), &used)
	}
	return used, err
}
