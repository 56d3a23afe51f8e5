package chaos

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// stamps are rows that other workloads write first in their transactions. The row makes a region that does not
// lead refuse the transaction, and tells afterwards whether a transaction with an unknown outcome has committed.
// Their check precedes those of the other workloads.
type stamps struct {
	run *run

	mu      sync.Mutex
	written map[int64]*stamp
	shown   map[int64]sighting
	done    map[string]bool // the kinds of work that this round has had
}

// stamp is one transaction. Only its client uses it until the clients have ended.
type stamp struct {
	value     int64
	call, end time.Duration // of the run
	outcome   outcome
	session   *pgx.Conn
	// awaited is true if the client went through a gateway and did not give up. A client that gives up cancels
	// its COMMIT, which makes the commit visible.
	awaited bool
	there   bool // set by the check
}

// sighting is where a client of a gateway has learned of a stamp.
type sighting struct {
	where       string
	unconfirmed bool // the client has asked to see commits that may be lost
}

// precedes reports whether a transaction was acknowledged before another began.
func (s *stamp) precedes(other *stamp) bool { return s.outcome == acknowledged && s.end < other.call }

func newStamps(r *run) *stamps {
	w := &stamps{run: r}
	w.reset()
	return w
}

func (w *stamps) schema() []string { return []string{`CREATE TABLE stamp (value bigint PRIMARY KEY)`} }

func (w *stamps) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.written, w.shown, w.done = map[int64]*stamp{}, map[int64]sighting{}, map[string]bool{}
	return []string{`TRUNCATE stamp`}
}

func (w *stamps) clients() int                  { return 0 }
func (w *stamps) step(context.Context, *client) {}

// next returns the stamp for a transaction that is about to begin.
func (w *stamps) next() *stamp {
	s := &stamp{value: w.run.values.Add(1), call: time.Since(w.run.begun), outcome: unknown}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.written[s.value] = s
	return s
}

// transact writes a stamp and runs steps in one transaction, which is work of some kind.
func (w *stamps) transact(ctx context.Context, c *client, s *stamp, work string, steps func(context.Context, *pgx.Conn) error) {
	s.outcome = c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		s.session = conn
		if _, err := conn.Exec(ctx, `INSERT INTO stamp VALUES ($1)`, s.value); err != nil {
			return err
		}
		return steps(ctx, conn)
	})
	s.end, s.awaited = time.Since(w.run.begun), c.gateway && !c.gaveUp
	if s.outcome == acknowledged {
		w.worked(work)
	}
}

// statements returns the steps that run a text.
func statements(format string, args ...any) func(context.Context, *pgx.Conn) error {
	return func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, fmt.Sprintf(format, args...))
		return err
	}
}

func (w *stamps) worked(work string) {
	w.run.count(work, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done[work] = true
}

// demanding is a workload of which each round must have some kinds of work. A workload whose statements all
// fail would otherwise pass its checks.
type demanding interface{ expected() []string }

// missing returns the kinds of a workload's work that the round has not had.
func (w *stamps) missing(of workload) []string {
	d, ok := of.(demanding)
	if !ok {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(d.expected(), func(work string) bool { return w.done[work] })
}

// allWorked returns an error if the round has not had some work that is expected.
func (r *run) allWorked(context.Context) error {
	for _, s := range r.shards {
		for _, w := range s.works {
			if missing := s.stamps.missing(w); len(missing) > 0 {
				return fmt.Errorf("%s had no %s", s.shard, missing[0])
			}
		}
	}
	return nil
}

// makeUp runs those workloads alone that have got nothing done beside the others and the faults, until they have.
// It reports whether they have.
func (r *run) makeUp(ctx context.Context, seed uint64) bool {
	missing := r.allWorked(ctx)
	if missing == nil {
		return true
	}
	r.note("%v: these clients go on alone", missing)
	loadCtx, cancel := context.WithCancel(ctx)
	l := &load{cancel: cancel}
	defer l.stop()
	for i, s := range r.shards {
		s.join(loadCtx, l, seed+uint64(i), slices.DeleteFunc(slices.Clone(s.works), func(w workload) bool { return len(s.stamps.missing(w)) == 0 }))
	}
	err := r.eventually(ctx, *within, r.allWorked)
	if err != nil {
		r.violate("%v in this round, not even %v after the faults and the other clients: %s", err, *within, r.states(ctx))
	}
	return err == nil
}

// show takes in that a gateway has told a client of stamps.
func (w *stamps) show(how sighting, values ...int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, v := range values {
		if _, before := w.shown[v]; !before || !how.unconfirmed {
			w.shown[v] = how
		}
	}
}

func (w *stamps) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	var present []int64
	if err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT value FROM stamp)`).Scan(&present); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	known := map[int64]outcome{}
	for value, s := range w.written {
		known[value], s.there = s.outcome, false
	}
	checkPresence(r, "stamp", known, present)
	for _, value := range present {
		if s := w.written[value]; s != nil {
			s.there = true
		}
	}
	for _, value := range slices.Sorted(maps.Keys(w.shown)) {
		s, how := w.written[value], w.shown[value]
		switch {
		case s == nil || s.there: // nil: it is of the last round, whose end a region had not applied yet
		case s.outcome == aborted:
			r.violate("stamp %d was shown by %s, and its transaction was aborted", value, how.where)
		case s.awaited && !how.unconfirmed && s.call > r.lastInterruption():
			r.violate("stamp %d was shown by %s and is lost", value, how.where)
		}
	}
	return nil
}

// lostCommits looks for commits that a gateway shows although they may still be lost. Its clients wait in COMMIT
// while their leader is cut off, and its readers stay in their regions.
type lostCommits struct{ run *run }

func (lostCommits) expected() []string { return []string{"reads of stamps"} }

func (lostCommits) schema() []string                             { return nil }
func (lostCommits) reset() []string                              { return nil }
func (lostCommits) clients() int                                 { return 0 }
func (lostCommits) gatewayClients() int                          { return 2 }
func (lostCommits) check(context.Context, *run, *pgx.Conn) error { return nil } // that of the stamps does

func (w lostCommits) step(ctx context.Context, c *client) {
	w.run.stamps.transact(ctx, c, w.run.stamps.next(), "plain stamps", statements(`SELECT`))
	c.rest(ctx, 100*time.Millisecond)
}

func (w lostCommits) watch(ctx context.Context, region string, rng *rand.Rand) {
	ways := []struct{ port, level string }{{"gateway_read", "local"}, {"gateway_read", ""}, {"gateway_read", "unconfirmed"}, {"gateway", ""}}
	way := ways[rng.IntN(len(ways))]
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	conn, err := connect(ctx, w.run.gateway(region, way.port, way.level), nil)
	if err != nil {
		return
	}
	defer conn.Close(ctx)
	for ; ctx.Err() == nil; sleep(ctx, 150*time.Millisecond) {
		var values []int64
		if conn.QueryRow(ctx, `SELECT ARRAY(SELECT value FROM stamp ORDER BY value DESC LIMIT 30)`).Scan(&values) != nil {
			return
		}
		w.run.stamps.show(sighting{"a read on " + way.port + " of " + region, way.level == "unconfirmed"}, values...)
		w.run.stamps.worked("reads of stamps")
	}
}
