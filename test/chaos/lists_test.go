package chaos

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	listsAtATime = 6
	listLength   = 120 // appends tried to one list before another takes its place
)

// lists append values to arrays, several clients to the same one.
type lists struct {
	run *run

	mu    sync.Mutex
	keys  []int64 // of the lists in use
	tries map[int64]int
	ops   map[int64]*appending // by value
	reads []listRead           // the last of each session
}

type appending struct {
	key       int64
	region    string        // empty: a gateway chose it
	call, end time.Duration // of the run; end is meant only where acknowledged
	outcome   outcome

	resendable bool // resendable is true for a statement that went through a gateway outside a transaction block.
}

// listRead is the content of a list that a session in a region has read.
type listRead struct {
	region string
	key    int64
	items  []int64
	at     time.Duration
}

func newLists(r *run) *lists {
	l := &lists{run: r}
	l.reset()
	return l
}

func (l *lists) schema() []string {
	return []string{`CREATE TABLE list (key bigint PRIMARY KEY, items bigint[] NOT NULL)`}
}

func (l *lists) reset() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys, l.tries, l.ops, l.reads = nil, map[int64]int{}, map[int64]*appending{}, nil
	for range listsAtATime {
		l.keys = append(l.keys, l.run.values.Add(1))
	}
	return []string{`TRUNCATE list`}
}

func (l *lists) clients() int { return 4 }

func (l *lists) step(ctx context.Context, c *client) {
	if !c.ready(ctx) {
		return
	}
	value := l.run.values.Add(1)
	l.mu.Lock()
	i := c.rng.IntN(len(l.keys))
	key := l.keys[i]
	if l.tries[key]++; l.tries[key] == listLength {
		l.keys[i] = l.run.values.Add(1)
	}
	op := &appending{key: key, region: c.region, call: time.Since(l.run.begun), outcome: unknown}
	l.ops[value] = op
	l.mu.Unlock()
	const sql = `INSERT INTO list AS l VALUES ($1, ARRAY[$2::bigint]) ON CONFLICT (key) DO UPDATE SET items = l.items || excluded.items`
	var result outcome
	alone := c.rng.IntN(2) == 0
	if alone {
		result = c.single(ctx, sql, key, value)
	} else {
		rollBack := c.rng.IntN(10) == 0
		result = c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			if _, err := conn.Exec(ctx, sql, key, value); err != nil {
				return err
			}
			if rollBack {
				return errRollBack
			}
			return nil
		})
	}
	l.run.survivors.wrote(c, value)
	l.mu.Lock()
	op.outcome, op.end, op.resendable = result, time.Since(l.run.begun), alone && c.gateway
	l.mu.Unlock()
}

// listSession records everything that one session of a reader has read.
type listSession struct {
	region string
	seen   map[int64]listRead
}

func (l *lists) open(region string) any {
	return &listSession{region: region, seen: map[int64]listRead{}}
}

func (l *lists) read(ctx context.Context, conn *pgx.Conn, session any) error {
	s := session.(*listSession)
	l.mu.Lock()
	keys := slices.Clone(l.keys)
	l.mu.Unlock()
	at := time.Since(l.run.begun)
	rows, err := conn.Query(ctx, `SELECT key, items FROM list WHERE key = ANY($1)`, keys)
	if err != nil {
		return err
	}
	var key int64
	var items []int64
	_, err = pgx.ForEachRow(rows, []any{&key, &items}, func() error {
		before := s.seen[key].items
		if len(items) < len(before) || !slices.Equal(items[:len(before)], before) {
			l.run.violate("list %d: a session in %s saw %v and then %v", key, s.region, before, items)
		}
		s.seen[key] = listRead{s.region, key, slices.Clone(items), at}
		return nil
	})
	return err
}

func (l *lists) close(session any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range session.(*listSession).seen {
		l.reads = append(l.reads, r)
	}
}

func (l *lists) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	rows, err := conn.Query(ctx, `SELECT key, items FROM list`)
	if err != nil {
		return err
	}
	final := map[int64][]int64{}
	var key int64
	var items []int64
	if _, err = pgx.ForEachRow(rows, []any{&key, &items}, func() error {
		final[key] = slices.Clone(items)
		return nil
	}); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	known, present := map[int64]outcome{}, []int64{}
	for value, op := range l.ops {
		known[value] = op.outcome
	}
	for key, items := range final {
		present = append(present, items...)
		var began time.Duration // the latest beginning of those before
		var of int64
		for _, value := range items {
			op := l.ops[value]
			if op == nil {
				continue // told by checkPresence
			}
			if op.key != key {
				r.violate("list %d holds %d, which was appended to list %d", key, value, op.key)
			}
			if op.outcome == acknowledged && began > op.end {
				r.violate("list %d: %d stands before %d, whose append had ended before that of %d began", key, of, value, of)
			}
			if op.call > began {
				began, of = op.call, value
			}
		}
	}
	checkPresence(r, "appended value", known, present)
	for _, read := range l.reads {
		l.checkRead(r, read, final[read.key])
	}
	r.count("list reads compared", len(l.reads))
	return nil
}

// checkRead checks that a read returned a prefix of the list. After that prefix there
// may only be appends that the region of the read committed itself, without knowing
// whether they count. A gateway may have sent such an append again, to the next leader.
func (l *lists) checkRead(r *run, read listRead, final []int64) {
	n := 0
	for n < len(read.items) && n < len(final) && read.items[n] == final[n] {
		n++
	}
	for _, value := range read.items[n:] {
		op := l.ops[value]
		if op != nil && op.resendable {
			continue
		}
		if op == nil || op.outcome != unknown || op.region != read.region && op.region != "" || slices.Contains(final, value) {
			r.violate("list %d: %s showed %v at %v, and it is %v: from %d on it is no beginning (%d: %+v)",
				read.key, read.region, read.items, read.at.Round(time.Millisecond), final, n, value, op)
			return
		}
	}
}
