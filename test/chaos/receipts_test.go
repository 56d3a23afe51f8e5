package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// receipts take quorate.transaction_id(), before or after their write, and ask quorate.outcome
// about it in every region: during the faults, and after them. In the end the row of each
// transaction that was ever called committed must be there, and none that was called never.
type receipts struct {
	run *run

	mu       sync.Mutex
	known    map[int64]outcome // by the value written
	issued   []*receipt
	doubtful []*receipt // those whose client did not learn the outcome
}

type receipt struct {
	value int64
	id    string
	early bool              // the id was taken before the write
	said  map[string]string // each answer, with the first region that gave it
}

func newReceipts(r *run) *receipts {
	w := &receipts{run: r}
	w.reset()
	return w
}

func (w *receipts) schema() []string {
	return []string{`CREATE TABLE receipt (value bigint PRIMARY KEY)`}
}

func (w *receipts) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.known, w.issued, w.doubtful = map[int64]outcome{}, nil, nil
	return []string{`TRUNCATE receipt`}
}

func (w *receipts) clients() int { return 2 }

func (w *receipts) step(ctx context.Context, c *client) {
	t := &receipt{value: w.run.values.Add(1), early: c.rng.IntN(2) == 0, said: map[string]string{}}
	rollBack := c.rng.IntN(8) == 0
	result := c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		name := func() error {
			if err := conn.QueryRow(ctx, `SELECT quorate.transaction_id()`).Scan(&t.id); err != nil {
				return err
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			w.issued = append(w.issued, t)
			return nil
		}
		write := func() error {
			_, err := conn.Exec(ctx, `INSERT INTO receipt VALUES ($1)`, t.value)
			return err
		}
		steps := []func() error{write, name}
		if t.early {
			steps = []func() error{name, write}
		}
		for _, step := range steps {
			if err := step(); err != nil {
				return err
			}
		}
		if rollBack {
			return errRollBack
		}
		return nil
	})
	w.mu.Lock()
	w.known[t.value] = result
	if result == unknown {
		w.doubtful = append(w.doubtful, t)
	}
	w.mu.Unlock()
	sleep(ctx, 10*time.Millisecond)
}

// asker is a session that asks for outcomes.
type asker struct {
	region string
	last   time.Time
}

// askEvery keeps the questions from using up the processors: each searches quorate.log.
const askEvery = 250 * time.Millisecond

func (w *receipts) open(region string) any { return &asker{region: region} }
func (w *receipts) close(any)              {}

// read asks about the newest transaction, which may still run, one in doubt, or any.
func (w *receipts) read(ctx context.Context, conn *pgx.Conn, session any) error {
	a := session.(*asker)
	if time.Since(a.last) < askEvery {
		return nil
	}
	w.mu.Lock()
	among := [][]*receipt{newest(w.issued, 1), newest(w.doubtful, 4), w.issued}[rand.IntN(3)]
	w.mu.Unlock()
	if len(among) == 0 {
		return nil
	}
	defer func() { a.last = time.Now() }()
	return w.ask(ctx, conn, a.region, among[rand.IntN(len(among))])
}

func newest(all []*receipt, n int) []*receipt { return all[max(0, len(all)-n):] }

func (w *receipts) ask(ctx context.Context, conn *pgx.Conn, region string, about ...*receipt) error {
	for _, t := range about {
		var answer string
		if err := conn.QueryRow(ctx, `SELECT quorate.outcome($1)`, t.id).Scan(&answer); err != nil {
			return fmt.Errorf("the outcome of %s in %s: %w", t.id, region, err)
		}
		w.run.count("outcomes "+answer, 1)
		w.mu.Lock()
		if t.said[answer] == "" {
			t.said[answer] = region
		}
		w.mu.Unlock()
	}
	return nil
}

// askAtEnd is how many transactions in doubt, and how many others, a region is asked about
// after the faults.
const askAtEnd = 20

func (w *receipts) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	last := append([]*receipt{}, newest(w.doubtful, askAtEnd)...)
	for i := 0; i < len(w.issued); i += len(w.issued)/askAtEnd + 1 {
		last = append(last, w.issued[i])
	}
	if r.Cluster == nil { // a single server
		if err := w.ask(ctx, conn, "here", last...); err != nil {
			return err
		}
	} else if err := w.askEverywhere(ctx, last); err != nil {
		return err
	}
	rows, err := conn.Query(ctx, `SELECT value FROM receipt`)
	if err != nil {
		return err
	}
	values, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	if err != nil {
		return err
	}
	checkPresence(r, "receipt", w.known, values)
	there := map[int64]bool{}
	for _, v := range values {
		there[v] = true
	}
	for _, t := range w.issued {
		for answer, region := range t.said {
			right, defined := map[string]bool{"committed": there[t.value], "never": !there[t.value], "unsettled": true, "unknown": true}[answer]
			if !right || !defined {
				r.violate("%s: quorate.outcome said %s in %s of %s (id taken before the write: %v, client: %v, row there: %v)",
					w.run.shard, answer, region, t.id, t.early, w.known[t.value], there[t.value])
			}
		}
	}
	return nil
}

func (w *receipts) askEverywhere(ctx context.Context, about []*receipt) error {
	for _, region := range w.run.Names {
		conn, err := connect(ctx, w.run.tables(region), nil)
		if err != nil {
			return err
		}
		err = w.ask(ctx, conn, region, about...)
		conn.Close(ctx)
		if err != nil {
			return err
		}
	}
	return nil
}
