package upgrade

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// bulkRows make a transaction that is sent while it runs, as soon as the log level allows that.
const bulkRows = 2500

// bulkLoad writes large transactions while regions are upgraded.
type bulkLoad struct {
	cluster      *rolling
	begun        int
	acknowledged []int
}

func newBulkLoad(r *rolling) *bulkLoad {
	r.exec("CREATE TABLE bulk (batch int, n int, body text, PRIMARY KEY (batch, n))")
	return &bulkLoad{cluster: r}
}

// beside writes one such transaction after the other while work runs. Each is tried in the regions in turn.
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
}

// write reports whether a region has acknowledged a further transaction. That stays open for a moment.
func (b *bulkLoad) write(ctx context.Context, region string) bool {
	conn, err := pgx.Connect(ctx, b.cluster.DSN(region))
	if err != nil {
		return false
	}
	defer conn.Close(ctx)
	b.begun++
	_, err = conn.Exec(ctx, `WITH written AS (INSERT INTO bulk SELECT $1, n, repeat(md5(n::text), 32) FROM generate_series(1, $2) n RETURNING 1)
		SELECT pg_sleep(0.3) FROM (SELECT count(*) FROM written) w`, b.begun, bulkRows)
	if err == nil {
		b.acknowledged = append(b.acknowledged, b.begun)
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
