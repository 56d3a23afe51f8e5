package chaos

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// lastingKey is in each table of parents from its creation, and nobody removes it.
const lastingKey = 0

// parent is a row of main to which the tenants' purchases may refer.
type parent struct {
	table    string
	key      int64
	inserted outcome
	region   string // region is the one that has acknowledged it to a direct connection.

	mayBeGone bool // mayBeGone is true if a removal was not aborted. It is guarded by mu of the family.
}

// family is the record of the parents in main and of their children in the tenants' schemas.
type family struct {
	run   *run
	fresh chan *parent // fresh hands a parent to a client of another shard as soon as its transaction has ended.

	mu       sync.Mutex
	buyers   []*parent
	children map[int64]outcome // by the value written
	refusals []refusal
}

// refusal is an error 23503 for a child whose parent had been acknowledged.
type refusal struct {
	parent *parent
	where  string
}

func newFamily(r *run) *family {
	return &family{run: r, fresh: make(chan *parent), children: map[int64]outcome{}}
}

func (f *family) noteBuyer(p *parent) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.buyers = append(f.buyers, p)
}

func (f *family) noteChild(value int64, o outcome) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.children[value] = o
}

// noteRefusal leaves the verdict to the check, because a removal of the parent may not have ended yet.
func (f *family) noteRefusal(p *parent, c *client, t *tenant) {
	where := fmt.Sprintf("at %v in %s, through %s", f.run.at(), t.schema(), cmp.Or(c.region, "a gateway"))
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refusals = append(f.refusals, refusal{p, where})
}

// remove tries to delete a parent or to change its key. meanwhile runs before the COMMIT.
func (f *family) remove(ctx context.Context, c *client, p *parent, meanwhile func() error) {
	sql := [...]string{`DELETE FROM %s WHERE id = %d`, `UPDATE %s SET id = -id WHERE id = %d`}[c.rng.IntN(2)]
	result := c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, fmt.Sprintf(sql, p.table, p.key)); err != nil {
			return err
		}
		return meanwhile()
	})
	if result == acknowledged {
		f.run.count("removed parents", 1)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	p.mayBeGone = p.mayBeGone || result != aborted
}

// check compares the record with a database, in which purchases selects the values of all children.
func (f *family) check(ctx context.Context, conn *pgx.Conn, purchases string) error {
	var keys []int64
	if err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT id FROM common.buyer)`).Scan(&keys); err != nil {
		return err
	}
	there := make(map[int64]bool, len(keys))
	for _, key := range keys {
		there[key] = true
	}
	for _, p := range f.buyers {
		if p.inserted == acknowledged && !p.mayBeGone && !there[p.key] {
			f.run.fail("buyer %d was acknowledged and is lost", p.key)
		}
	}
	for _, r := range f.refusals {
		if !r.parent.mayBeGone {
			f.run.violate("a child was refused with 23503 although row %d of %s had been acknowledged, %s", r.parent.key, r.parent.table, r.where)
		}
	}
	return checkIDs(ctx, f.run, conn, "purchase", purchases, &f.mu, f.children)
}

// insertPurchase returns the steps that write a child.
func insertPurchase(t *tenant, value, buyer, plan int64) func(context.Context, *pgx.Conn) error {
	return statements(`INSERT INTO %s.purchase (value, buyer, plan) VALUES (%d, %d, %d)`, t.schema(), value, buyer, plan)
}

// buyers inserts parents in main, and tries to remove some of them while their first child is written. That succeeds only while
// all shards are folded.
type buyers struct{ family *family }

func (buyers) expected() []string                           { return []string{"parents"} }
func (buyers) schema() []string                             { return nil }
func (buyers) reset() []string                              { return nil }
func (buyers) clients() int                                 { return 1 }
func (buyers) gatewayClients() int                          { return 1 }
func (buyers) check(context.Context, *run, *pgx.Conn) error { return nil } // that of the tenants does

func (w buyers) step(ctx context.Context, c *client) {
	f := w.family
	s := f.run.stamps.next()
	f.run.stamps.transact(ctx, c, s, "parents", statements(`INSERT INTO common.buyer VALUES (%d)`, s.value))
	if s.outcome == aborted {
		return
	}
	// A parent with an unknown outcome gets a child too, which must not outlive it.
	p := &parent{table: "common.buyer", key: s.value, inserted: s.outcome, region: c.region}
	f.noteBuyer(p)
	select {
	case f.fresh <- p:
	default:
	}
	if c.rng.IntN(6) == 0 {
		f.remove(ctx, c, p, func() error { c.rest(ctx, 500*time.Millisecond); return nil })
	}
	c.rest(ctx, 150*time.Millisecond)
}

// purchases writes children in a shard beside main, each of a parent whose transaction has just ended.
type purchases struct {
	run     *run
	tenants *tenants
}

func (purchases) expected() []string                           { return []string{"children"} }
func (purchases) schema() []string                             { return nil }
func (purchases) reset() []string                              { return nil }
func (purchases) clients() int                                 { return 1 }
func (purchases) gatewayClients() int                          { return 1 }
func (purchases) check(context.Context, *run, *pgx.Conn) error { return nil } // that of the tenants does

func (w purchases) step(ctx context.Context, c *client) {
	f, p := w.tenants.family, &parent{table: "common.buyer", key: lastingKey, inserted: acknowledged}
	select {
	case p = <-f.fresh:
	case <-time.After(500 * time.Millisecond): // The shard goes on while main takes no writes.
	case <-ctx.Done():
		return
	}
	t, s := w.tenants.of(w.run, c.rng.IntN(3) > 0), w.run.stamps.next()
	// A former leader of main answers direct connections from old rows, also for a folded shard. The stamp keeps a fold out.
	current := c.gateway
	w.run.stamps.transact(ctx, c, s, "children", func(ctx context.Context, conn *pgx.Conn) error {
		if !current {
			if err := conn.QueryRow(ctx, `SELECT quorate.log_of($1) = $1 OR $2`, w.run.shard, c.region == p.region).Scan(&current); err != nil {
				return err
			}
		}
		return insertPurchase(t, s.value, p.key, lastingKey)(ctx, conn)
	})
	f.noteChild(s.value, s.outcome)
	if c.missesParent() && p.inserted == acknowledged && current {
		f.noteRefusal(p, c, t)
	}
}
