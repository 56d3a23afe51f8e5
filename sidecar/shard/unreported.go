package shard

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/statistics"
)

// lastSweepWithin bounds the search for unreported changes before another region takes the writes.
const lastSweepWithin = time.Second

// sweepUnreported sends the schema changes and the ANALYZE that only this region knows of, because no
// event trigger has reported them, and its last snapshot of transaction ids. The transfer or fold goes on if that fails.
func (se *Session) sweepUnreported(ctx context.Context) {
	until := time.Now().Add(lastSweepWithin)
	sweep := func(ctx context.Context, _ entry.Database, conn *pgx.Conn) (err error) {
		// Each call sends what belongs in one log.
		for complete := false; !complete && err == nil && time.Until(until) > time.Millisecond; {
			complete, err = catalog.SendUnreported(ctx, conn, true, time.Until(until))
		}
		if err != nil {
			return err
		}
		return errors.Join(statistics.Send(ctx, conn, lastSweepWithin), catalog.SendLastSnapshot(ctx, conn))
	}
	if err := se.inEachDatabase(ctx, sweep); err != nil {
		se.log.Warn("handing over without what ANALYZE, EXPLAIN ANALYZE or CLUSTER may have changed", "err", pgsession.RedactError(err))
	}
}
