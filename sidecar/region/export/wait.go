package export

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/health"
	"quorate/snapshot"
)

// A leader's export waits for the transactions that are open, and then for those that have begun meanwhile. The
// region that asks for it gives up after 10 or 30 s and asks again, so the delay is counted over all its attempts.
const (
	exportPatience = 30 * time.Second // for which transactions may delay the return of redundancy
	// longTransaction is the age from which a transaction is in the way. Two of them fit into the shortest attempt.
	longTransaction = 3 * time.Second
	exportLookEvery = 250 * time.Millisecond
	attemptsApart   = 10 * time.Second // an attempt that follows another within this time continues its delay
)

// exportDelay is how long other regions have been asking for an export in vain. The zero value is no delay.
type exportDelay struct{ since, last time.Time }

// note records that an export waits, and returns the delay.
func (d *exportDelay) note(now time.Time) time.Duration {
	if now.Sub(d.last) > attemptsApart {
		d.since = now
	}
	d.last = now
	return now.Sub(d.since)
}

// watchExport watches the transactions for which the walsender of another region's export waits, until stop is called.
// It names them in HEALTH, and ends them if the cluster has been without a spare for too long.
func (x *Exporter) watchExport(ctx context.Context, walsender uint32) (stop func(exported bool)) {
	if !snapshot.ForRegion(ctx) {
		return func(bool) {}
	}
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		if err := x.clearWay(ctx, walsender); err != nil && ctx.Err() == nil {
			x.log.Warn("cannot find the transactions that hold up a copy for another region", "err", err)
		}
	})
	return func(exported bool) {
		cancel()
		watching.Wait()
		if exported {
			x.mu.Update(func() { x.delay = exportDelay{} })
			x.health.Clear(health.CopyBlocked)
		}
	}
}

func (x *Exporter) clearWay(ctx context.Context, walsender uint32) error {
	var conn *pgx.Conn // most exports are made before it is needed
	for pause := exportLookEvery; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
		if conn == nil {
			var err error
			if conn, err = x.server.ConnectToServer(ctx, purpose.ExportWatch); err != nil {
				return err
			}
			defer pgsession.Close(conn)
		}
		x.mu.Lock()
		delay := x.delay.note(time.Now())
		x.mu.Unlock()
		k, err := pgserver.WriterAwaitedBy(ctx, conn, walsender)
		if err != nil {
			return err
		}
		pause = exportLookEvery
		switch {
		case k == nil || k.Open < longTransaction:
		case delay < exportPatience || x.cfg.Snapshot.SpareTransactions || !x.main.NeedsSpare():
			x.health.SetUntil(health.CopyBlocked, time.Now().Add(attemptsApart), health.Of(k.HoldsUpCopy()))
		default:
			if err := x.endForSpare(ctx, conn, k); err != nil {
				return err
			}
			pause = exportLookEvery / 25 // there may be hundreds more
		}
	}
}

// endForSpare ends a session that holds up an export, and tells its client and the operators why.
func (x *Exporter) endForSpare(ctx context.Context, conn *pgx.Conn, k *pgserver.Writer) error {
	why := fmt.Sprintf("its transaction, open for %v, kept another region from being repaired or seeded, and no region could have taken over from %s", k.Open.Round(time.Second), x.cfg.Region)
	if explain := x.explain; explain != nil {
		explain(uint32(k.PID), why)
	}
	// The export goes on as soon as the session ends, which ends ctx. The answer says whose commit may be in doubt.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pgserver.CheckWithin)
	defer cancel()
	ended, err := k.End(ctx, conn)
	if ended {
		x.log.Error("ended a session, because its open transaction kept the cluster without a spare region; snapshot.spare_transactions turns that off",
			"pid", k.PID, "user", k.User, "application", k.Application, "state", k.State, "transaction_open", k.Open.Round(time.Second))
	}
	return err
}
