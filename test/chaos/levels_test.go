package chaos

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

// levels reads through the gateways of all regions, and wants each level of reading to
// show what it promises. Every writer has a row of its own, whose value only grows.
type levels struct {
	run *run

	mu    sync.Mutex
	acked map[int][]ackedValue // by writer, in order
}

type ackedValue struct {
	value int64
	at    time.Time
}

// staleness is the bound of the level that has one.
const staleness = time.Second

func newLevels(r *run) *levels {
	w := &levels{run: r}
	w.reset()
	return w
}

func (w *levels) schema() []string {
	return []string{
		`CREATE TABLE newest (writer int PRIMARY KEY, value bigint NOT NULL)`,
		`CREATE TABLE obstacle (id int)`, // see moveUnseen
	}
}

func (w *levels) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acked = map[int][]ackedValue{}
	return []string{`TRUNCATE newest`}
}

func (w *levels) clients() int { return 2 }

// A statement that its client has given up may still run later.
const renew = `INSERT INTO newest AS n VALUES ($1, $2) ON CONFLICT (writer) DO UPDATE SET value = greatest(n.value, excluded.value)`

func (w *levels) step(ctx context.Context, c *client) {
	w.write(ctx, c)
	sleep(ctx, 20*time.Millisecond)
}

func (w *levels) write(ctx context.Context, c *client) outcome {
	value := w.run.values.Add(1)
	result := c.single(ctx, renew, c.id, value)
	if result == acknowledged {
		w.acknowledged(c.id, value)
	}
	return result
}

func (w *levels) acknowledged(writer int, value int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acked[writer] = append(w.acked[writer], ackedValue{value, time.Now()})
}

// before returns what was acknowledged to each writer before a time.
func (w *levels) before(at time.Time) map[int]int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	least := map[int]int64{}
	for writer, all := range w.acked {
		for _, a := range slices.Backward(all) {
			if a.at.Before(at) {
				least[writer] = a.value
				break
			}
		}
	}
	return least
}

// through reads, and writes for the level own, in one region until ctx ends. A session
// that ends promises nothing; one that answers does.
func (w *levels) through(ctx context.Context, region string, writer int) {
	conns := map[string]*pgx.Conn{}
	defer func() {
		for _, conn := range conns {
			closing, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
			conn.Close(closing)
			cancel()
		}
	}()
	var warned atomic.Bool
	open := func(port, level string, options ...string) *pgx.Conn {
		key := port + level
		if conn := conns[key]; conn != nil && !conn.IsClosed() {
			return conn
		}
		conn, err := connect(ctx, w.run.gateway(region, port, level)+strings.Join(options, ""), &warned)
		if err != nil {
			delete(conns, key)
			return nil
		}
		conns[key] = conn
		return conn
	}
	for ; ctx.Err() == nil; sleep(ctx, 50*time.Millisecond) {
		for _, level := range []string{"linearizable", "bounded:" + staleness.String(), "own"} {
			if w.run.isReserved(region) {
				continue
			}
			conn := open("gateway_read", level)
			if conn == nil {
				continue
			}
			least := map[int]int64{}
			switch level {
			case "linearizable":
				least = w.before(time.Now())
			case "own":
				out := open("gateway", "")
				if out == nil {
					continue
				}
				value := w.run.values.Add(1)
				warned.Store(false)
				opCtx, cancel := context.WithTimeout(context.Background(), patience)
				_, err := out.Exec(opCtx, renew, writer, value)
				cancel()
				if err != nil || warned.Load() {
					continue
				}
				w.acknowledged(writer, value)
				least[writer] = value
			default:
				least = w.before(time.Now().Add(-staleness))
			}
			w.compare(conn, region, level, least, patience)
		}
		// A session of the next shard reads this one at its own leader. Two regions have one, so that a fold does not fill a server.
		if all := w.run.shards; len(all) > 1 && slices.Index(w.run.Names, region) < 2 && !w.run.isReserved(region) {
			next := all[(slices.Index(all, w.run)+1)%len(all)].shard
			if conn := open("gateway", "linearizable", "&quorate.shard=", next); conn != nil {
				w.compare(conn, region, "linearizable across shards", w.before(time.Now()), patience)
			}
		}
	}
}

// compare reads once, and reports whether it got an answer.
func (w *levels) compare(conn *pgx.Conn, region, level string, least map[int]int64, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	rows, err := conn.Query(ctx, `SELECT writer, value FROM newest`)
	if err != nil {
		return false
	}
	got := map[int]int64{}
	var writer int
	var value int64
	if _, err := pgx.ForEachRow(rows, []any{&writer, &value}, func() error {
		got[writer] = value
		return nil
	}); err != nil {
		return false
	}
	for writer, want := range least {
		if got[writer] < want {
			w.run.violate("a read with %s in %s shows %d of writer %d in %s, to whom %d was acknowledged", level, region, got[writer], writer, w.run.shard, want)
		}
	}
	w.run.count("reads with "+level, 1)
	return true
}

func (w *levels) check(context.Context, *run, *pgx.Conn) error { return nil } // each read was
