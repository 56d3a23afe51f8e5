package upgrade

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

// bulkRows make a transaction that is sent while it runs, as soon as the log level allows that.
const bulkRows = 2500

// bulkLoad writes large transactions while regions are upgraded.
type bulkLoad struct {
	cluster      *upgrading
	begun        atomic.Int64 // the number of the newest transaction
	acknowledged []int64
}

func newBulkLoad(r *upgrading) *bulkLoad {
	r.exec("CREATE TABLE bulk (batch int, n int, body text, PRIMARY KEY (batch, n))")
	return &bulkLoad{cluster: r}
}

// beside writes one such transaction after the other while work runs, and until every region has replayed two that
// began later. A restarted region may find the first in its log, but receives the second while the leader sends it.
func (b *bulkLoad) beside(ctx context.Context, work func()) {
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			for _, region := range b.cluster.Names {
				if b.write(ctx, region) {
					break
				}
			}
			select {
			case <-stop:
				return
			case <-time.After(500 * time.Millisecond):
			}
		}
	}()
	defer func() {
		close(stop)
		<-stopped
	}()
	work()
	b.awaitNext()
	b.awaitNext()
}

// awaitNext waits until every region has a transaction that has not begun yet.
func (b *bulkLoad) awaitNext() {
	b.cluster.t.Helper()
	before := b.begun.Load()
	for _, region := range b.cluster.Names {
		conn := b.cluster.Connect(region)
		b.cluster.Eventually(time.Minute, "a further large transaction in "+region, func(ctx context.Context) error {
			var newest int64
			err := conn.QueryRow(ctx, "SELECT coalesce(max(batch), 0) FROM bulk").Scan(&newest)
			if err == nil && newest <= before {
				err = fmt.Errorf("its newest is number %d, and %d have begun", newest, b.begun.Load())
			}
			return err
		})
	}
}

// write reports whether a region has acknowledged a further transaction. That stays open for a moment.
func (b *bulkLoad) write(ctx context.Context, region string) bool {
	conn, err := pgx.Connect(ctx, b.cluster.DSN(region))
	if err != nil {
		return false
	}
	defer conn.Close(ctx)
	batch := b.begun.Add(1)
	_, err = conn.Exec(ctx, `WITH written AS (INSERT INTO bulk SELECT $1, n, repeat(md5(n::text), 32) FROM generate_series(1, $2) n RETURNING 1)
		SELECT pg_sleep(0.3) FROM (SELECT count(*) FROM written) w`, batch, bulkRows)
	if err == nil {
		b.acknowledged = append(b.acknowledged, batch)
	}
	return err == nil
}

// check fails unless every region has all acknowledged transactions, and no part of any other.
func (b *bulkLoad) check(ctx context.Context) {
	t := b.cluster.t
	t.Helper()
	if len(b.acknowledged) == 0 {
		t.Error("no large transaction was acknowledged")
	}
	for _, region := range b.cluster.Names {
		var torn, missing int
		err := b.cluster.Connect(region).QueryRow(ctx, `SELECT (SELECT count(*) FROM (SELECT FROM bulk GROUP BY batch HAVING count(*) <> $1) b),
			(SELECT count(*) FROM unnest($2::int[]) a WHERE NOT EXISTS (SELECT FROM bulk WHERE batch = a))`, bulkRows, b.acknowledged).Scan(&torn, &missing)
		if err != nil || torn > 0 || missing > 0 {
			t.Errorf("%s has parts of %d large transactions, and lacks %d: %v", region, torn, missing, err)
		}
	}
}
