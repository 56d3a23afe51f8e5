package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// idleFor is a multiple of the periods of a sidecar's frequent timers.
	idleFor = 10 * time.Second
	// calmAfter is how long a sidecar may go on looking more often after the last commit. It records its progress
	// up to two seconds later, which is a change too, and looks more often for three seconds after each change.
	calmAfter = 7 * time.Second

	// The statements come at a fixed rate, slowly enough for each to be a batch of its own. So the
	// speed of the machine does not decide how many of the sidecars' periodic queries fall to one.
	commits, commitEvery = 200, 25 * time.Millisecond
	tables, tableEvery   = 20, 200 * time.Millisecond
)

// These counts are reported only for an idle minute. The times depend on the machine, so they have no limit.
const (
	sidecarWakeups = "wakeups"
	sidecarTime    = "sidecar_seconds"
	serverTime     = "server_seconds"
)

// work is what a region has done.
type work struct {
	seconds    float64
	counts     map[string]float64 // by the last word of a figure's name
	statements map[string]float64 // calls, by text
	pages      map[string]float64 // by text, with those of the statements within
}

// plus returns w + factor × other.
func (w work) plus(factor float64, other work) work {
	add := func(a, b map[string]float64) map[string]float64 {
		sum := map[string]float64{}
		maps.Copy(sum, a)
		for key, n := range b {
			sum[key] += factor * n
		}
		return sum
	}
	return work{w.seconds + factor*other.seconds, add(w.counts, other.counts), add(w.statements, other.statements), add(w.pages, other.pages)}
}

func (w work) times(factor float64) work { return work{}.plus(factor, w) }

// count reports the figures of the leader, and of the average follower.
func (c *cluster) count(ctx context.Context, report *report, verbose bool) error {
	insert := func(int) error {
		_, err := c.client.Exec(ctx, insertRow)
		return err
	}
	create := func(n int) error {
		_, err := c.client.Exec(ctx, createAnotherTable(n))
		return err
	}
	// The first statements make plans, and write whole pages to the WAL.
	if err := cmp.Or(create(tables), c.repeat(ctx, 40, commitEvery, insert)); err != nil {
		return err
	}
	idle, err := c.idleSecond(ctx)
	if err != nil {
		return err
	}
	committing, err := c.during(ctx, func() error { return c.repeat(ctx, commits, commitEvery, insert) })
	if err != nil {
		return err
	}
	creating, err := c.during(ctx, func() error { return c.repeat(ctx, tables, tableEvery, create) })
	if err != nil {
		return err
	}
	// Rare work, such as the look at the other databases, would count six times in the minute. It falls into one span at most.
	idleAgain, err := c.idleSecond(ctx)
	if err != nil {
		return err
	}
	if err := c.keptLeader(ctx); err != nil {
		return err
	}
	for i, side := range []string{"leader", "follower"} {
		rest := idleAgain[i]
		for name, n := range idle[i].counts {
			rest.counts[name] = min(rest.counts[name], n)
		}
		minute := rest.times(60)
		report.add("idle_minute_"+side+"_"+sidecarWakeups, minute.counts[sidecarWakeups], fmt.Sprintf("processor time %.2f s: sidecar %.2f, server %.2f",
			minute.counts[sidecarTime]+minute.counts[serverTime], minute.counts[sidecarTime], minute.counts[serverTime]))
		minute.report(report, "idle_minute_"+side, verbose)
		committing[i].plus(-committing[i].seconds, rest).times(1.0/commits).report(report, "commit_"+side, verbose)
		creating[i].plus(-creating[i].seconds, rest).times(1.0/tables).report(report, "create_table_"+side, verbose)
	}
	return nil
}

func (w work) report(report *report, prefix string, verbose bool) {
	for _, name := range []string{"queries", "wal_bytes", "writes"} {
		report.add(prefix+"_"+name, w.counts[name], "")
	}
	if verbose {
		report.list(w.statements, 0.05)
	}
}

// list prints the statements whose count reaches least, the highest first.
func (r *report) list(counts map[string]float64, least float64) {
	byCount := func(a, b string) int { return cmp.Compare(counts[b], counts[a]) }
	for _, text := range slices.SortedFunc(maps.Keys(counts), byCount) {
		if counts[text] >= least {
			fmt.Fprintf(r.out, "    %8.2f  %.150s\n", counts[text], strings.Join(strings.Fields(text), " "))
		}
	}
}

// repeat runs a statement n times, and returns when all regions have replayed them.
func (c *cluster) repeat(ctx context.Context, n int, every time.Duration, statement func(i int) error) error {
	for i := range n {
		next := time.Now().Add(every)
		if err := cmp.Or(statement(i), sleep(ctx, time.Until(next))); err != nil {
			return err
		}
	}
	return c.awaitReplay(ctx)
}

func (c *cluster) idleSecond(ctx context.Context) (sides [2]work, err error) {
	if err := sleep(ctx, calmAfter); err != nil {
		return sides, err
	}
	sides, err = c.during(ctx, func() error { return sleep(ctx, idleFor) })
	for i, w := range sides {
		sides[i] = w.times(1 / w.seconds)
	}
	return sides, err
}

// during returns the work of the leader and of the average follower while f runs.
func (c *cluster) during(ctx context.Context, f func() error) ([2]work, error) {
	start := time.Now()
	before, err := c.workSince(ctx, start)
	if err != nil {
		return before, err
	}
	if err := f(); err != nil {
		return before, err
	}
	after, err := c.workSince(ctx, start)
	return [2]work{after[0].plus(-1, before[0]), after[1].plus(-1, before[1])}, err
}

func (c *cluster) workSince(ctx context.Context, start time.Time) (sides [2]work, err error) {
	for i, r := range c.regions {
		w, err := r.counters(ctx)
		if err != nil {
			return sides, fmt.Errorf("read the counters of %s: %w", r.Region, err)
		}
		if w.seconds = time.Since(start).Seconds(); i == 0 {
			sides[0] = w
		} else {
			sides[1] = sides[1].plus(1/float64(len(c.regions)-1), w)
		}
	}
	return sides, nil
}

// counters returns what the region has done since it started. Its queries leave out the client's own statements.
func (r region) counters(ctx context.Context) (work, error) {
	w := work{counts: map[string]float64{}, statements: map[string]float64{}, pages: map[string]float64{}}
	var text string
	var calls, pages, wal float64
	rows, _ := r.observer.Query(ctx, `SELECT query, calls, shared_blks_hit + shared_blks_read FROM pg_stat_statements
		WHERE $1 = '' OR dbid = (SELECT oid FROM pg_database WHERE datname = $1)`, r.only)
	if _, err := pgx.ForEachRow(rows, []any{&text, &calls, &pages}, func() error {
		w.counts[allStatements] += calls
		w.pages[text] += pages
		if !r.Writable || !strings.HasPrefix(text, "INSERT INTO counted") && !strings.HasPrefix(text, "CREATE TABLE counted") {
			w.statements[text] += calls
			w.counts["queries"] += calls
		}
		return nil
	}); err != nil {
		return w, err
	}
	if err := r.observer.QueryRow(ctx, "SELECT pg_current_wal_insert_lsn() - '0/0'").Scan(&wal); err != nil {
		return w, err
	}
	writes, writesErr := numberAfter(fmt.Sprintf("/proc/%d/io", r.SidecarPID), "syscw:")
	sidecar, wakeups, sidecarErr := threadsOf(r.SidecarPID)
	server, serverErr := serverSeconds(int(r.observer.PgConn().PID()))
	w.counts["wal_bytes"], w.counts["writes"] = wal, writes
	w.counts[sidecarWakeups], w.counts[sidecarTime], w.counts[serverTime] = wakeups, sidecar, server
	return w, errors.Join(writesErr, sidecarErr, serverErr)
}
