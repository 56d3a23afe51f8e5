package region

import (
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/sidecar/health"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/shard"
	"quorate/tick"
)

// A transaction that has written and stays open keeps the replication slot's
// restart_lsn at its beginning, and therefore the log of everything committed here
// since. PostgreSQL advances that position only every 15 s or so, so a transaction
// younger than blockerAge is not worth reporting.
const blockerAge = 30 * time.Second

// reportTruncationBlocker records which session keeps the log from being truncated. kept says that
// the log is kept only for commits that the server could still send again. logged is the session
// that was logged last.
func (c *connection) reportTruncationBlocker(ctx context.Context, kept bool, logged *int32) error {
	var k *pgserver.Writer
	if kept {
		var err error
		if k, err = pgserver.OldestWriter(ctx, c.position, blockerAge); err != nil {
			return err
		}
	}
	if k == nil {
		*logged = 0
		c.region.health.Clear(health.TruncationBlocked)
		return nil
	}
	c.region.health.Set(health.TruncationBlocked, health.Of(k.String(), fmt.Sprintf("SELECT pg_terminate_backend(%d);", k.PID)))
	if *logged != k.PID {
		*logged = k.PID
		c.log.Warn("log cannot be truncated: a session keeps a transaction open that has written; end it if it does not finish",
			"pid", k.PID, "user", k.User, "application", k.Application, "state", k.State, "transaction_open", k.Open.Round(time.Second), "last_query", k.Query.Round(time.Second))
	}
	return nil
}

// truncateLogs records what the database has on disk and truncates the log, until ctx ends.
func (c *connection) truncateLogs(ctx context.Context) error {
	var told string
	var blocker int32
	var redelivered entry.LSN // from the previous check: by now it is certainly on the server's disk
	var landmark entry.LSN
	reading := pgserver.PeriodicCheck{What: "read up to where PostgreSQL has flushed", Log: c.log}
	turn, resumptionDue := 0, c.server.Gauge.Due()
	for tick.Wait(ctx, shard.TruncateEvery) == nil {
		parts, due := c.shards.DueForTruncation(turn)
		turn += len(due)
		var err error
		for _, part := range due {
			applied, failed := part.NameApplied(ctx)
			if failed != nil {
				return endOf(ctx, fmt.Errorf("record up to where the database is on disk: %w", failed))
			}
			err = errors.Join(err, part.CountDurable(ctx, applied))
		}
		at := redelivered
		if err == nil && resumptionDue() {
			at, err = c.resumption(ctx, &landmark)
		}
		if ended := reading.Outcome(c.position, err); ended != nil {
			return endOf(ctx, ended)
		}
		if err != nil {
			continue
		}
		if redelivered > 0 {
			// A log that cannot be truncated now does no harm yet.
			for _, part := range parts {
				blocked, err := part.TruncateLog(ctx, redelivered)
				if blocked || part == c.session {
					err = errors.Join(err, c.reportTruncationBlocker(ctx, blocked, &blocker))
				}
				if err != nil && ctx.Err() == nil && err.Error() != told {
					told = err.Error()
					part.Shard().Logger().Warn("cannot truncate the log, retrying", "err", err)
				}
			}
		}
		redelivered = max(redelivered, at)
	}
	return nil
}

// resumedBytesMax is the amount of WAL that a new stream, or a repair, may have to
// decode again before the sidecar does something about it.
const resumedBytesMax = 64 << 20

// resumption returns the position where decoding would restart; 0 if it is not known.
// After a bulk load that position stays far behind until the server has written a
// landmark and a later position is confirmed. So a landmark is requested, the last time
// at *asked. With an open transaction that would not help: decoding waits for it, and
// restarts where it began.
func (c *connection) resumption(ctx context.Context, asked *entry.LSN) (entry.LSN, error) {
	var at, confirmed, now entry.LSN
	var writers bool
	if err := c.position.QueryRow(ctx, `SELECT coalesce(restart_lsn, '0/0')::text, coalesce(confirmed_flush_lsn, '0/0')::text, pg_current_wal_insert_lsn()::text,
			EXISTS (SELECT FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND xact_start < clock_timestamp() - interval '1 second')
		FROM pg_replication_slots WHERE slot_name = $1`, c.region.incarnationName()).Scan(&at, &confirmed, &now, &writers); err != nil {
		return 0, err
	}
	if writers || confirmed < at+resumedBytesMax || confirmed < *asked {
		return at, nil
	}
	*asked = now
	if err := capture.Landmark(ctx, c.position); err != nil {
		if c.position.IsClosed() {
			return 0, err
		}
		c.log.Debug("cannot advance the position where decoding would restart", "restart_lsn", at, "confirmed_flush_lsn", confirmed, "err", err)
	}
	return at, nil
}
