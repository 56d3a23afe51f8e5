package region

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// reportTruncationBlocker records which session keeps the log from being truncated: a transaction that
// has written and stays open keeps the replication slot's restart_lsn at its beginning, and therefore the
// log of everything committed here since. kept says that a log is kept for such commits. logged is the
// session that was logged last.
func (c *connection) reportTruncationBlocker(ctx context.Context, kept bool, logged *int32) error {
	if err := c.endDoomed(ctx); err != nil {
		return err
	}
	var k *pgserver.Writer
	var err error
	if xid := c.shards.Overgrown(); xid != 0 {
		k, err = pgserver.WriterOf(ctx, c.position, xid)
	} else if kept {
		k, err = pgserver.OldestWriter(ctx, c.position, time.Second)
	}
	if err != nil {
		return err
	}
	c.shards.NoteWriter(k)
	if k == nil || k.Open < shard.LongHold {
		*logged = 0
		c.region.health.Clear(health.TruncationBlocked)
		return nil
	}
	c.region.health.Set(health.TruncationBlocked, health.Of(k.String(), fmt.Sprintf("SELECT pg_terminate_backend(%d);", k.PID)))
	if *logged != k.PID {
		*logged = k.PID
		c.log.Warn("log cannot be truncated: a session keeps a transaction open that has written; end it if it does not finish",
			"pid", k.PID, "user", k.User, "application", k.Application, "state", k.State, "transaction_open", k.Open.Round(time.Second),
			"last_query", k.Query.Round(time.Second))
	}
	return nil
}

// endDoomed ends the session whose transaction is about to fill the log's disk, if there is one.
func (c *connection) endDoomed(ctx context.Context) error {
	k := c.shards.Doomed()
	if k == nil {
		return nil
	}
	return c.endWriter(ctx, c.position, k, fmt.Sprintf("its transaction had been open for %v, and the log that region %s keeps for it is about to fill the disk",
		k.Open.Round(time.Second), c.cfg.Region))
}

// endWriter ends a session for the sake of the log, and tells its client and the operators why.
func (c *connection) endWriter(ctx context.Context, conn *pgx.Conn, k *pgserver.Writer, why string) error {
	if explain := c.region.explain; explain != nil {
		explain(uint32(k.PID), why)
	}
	ended, err := k.End(ctx, conn)
	if ended {
		c.shards.NoteEnded(k, why)
		c.log.Error("ended a session, because the log that is kept for its open transaction is about to fill the disk; log.spare_transactions turns that off",
			"reason", why, "pid", k.PID, "user", k.User, "application", k.Application, "state", k.State, "transaction_open", k.Open.Round(time.Second))
	}
	return err
}

// truncateLogs records what the database has on disk and truncates the log, until ctx ends.
func (c *connection) truncateLogs(ctx context.Context) error {
	var told string
	var blocker int32
	var redelivered entry.LSN // the position of the previous check, which by now is certainly on the server's disk
	var landmark entry.LSN
	reading := pgserver.PeriodicCheck{What: "read up to where PostgreSQL has flushed", Log: c.log}
	var pressed bool // a log exceeds its budget, and is kept for commits that the server could send again
	defer c.shards.NoteWriter(nil)
	turn, resumptionDue := 0, c.server.Gauge.Due()
	for tick.Wait(ctx, shard.TruncateEvery) == nil {
		if err := c.reopener.Renew(ctx, &c.position, purpose.Position, nil); err != nil {
			return endOf(ctx, err)
		}
		if err := c.session.Replay().Renew(ctx); err != nil {
			return endOf(ctx, err)
		}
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
		if err == nil && (resumptionDue() || pressed) {
			at, err = c.resumption(ctx, &landmark, pressed)
		}
		if ended := reading.Outcome(c.position, err); ended != nil {
			return endOf(ctx, ended)
		}
		if err != nil {
			continue
		}
		if redelivered > 0 {
			// A log that cannot be truncated now does no harm yet.
			warn := func(s *shard.Shard, err error) {
				if err != nil && ctx.Err() == nil && err.Error() != told {
					told = err.Error()
					s.Logger().Warn("cannot truncate the log, retrying", "err", err)
				}
			}
			kept := false
			pressed = false
			for _, part := range parts {
				blocked, err := part.TruncateLog(ctx, redelivered)
				warn(part.Shard(), err)
				r := part.Shard().Space().Retention()
				kept, pressed = kept || blocked, pressed || blocked && r.Bytes > r.Budget.Bytes
			}
			warn(c.main, c.reportTruncationBlocker(ctx, kept, &blocker))
		}
		redelivered = max(redelivered, at)
	}
	return nil
}

// resumedBytesMax is the amount of WAL that a new stream, or a repair, may have to
// decode again before the sidecar does something about it.
const resumedBytesMax = 64 << 20

// resumption returns the lowest position where the decoding of a database would restart; 0 if it is not known.
// After a bulk load that position stays far behind until the server has written a
// landmark and a later position is confirmed. So a landmark is requested, the last time
// at *asked. With an open transaction that would not help: decoding waits for it, and
// restarts where it began. pressed says that the log's budget cannot wait for the server either.
func (c *connection) resumption(ctx context.Context, asked *entry.LSN, pressed bool) (entry.LSN, error) {
	var at, confirmed, now entry.LSN
	var writers bool
	if err := c.position.QueryRow(ctx, `SELECT (SELECT min(coalesce(s.restart_lsn, '0/0'))
		FROM pg_get_replication_slots() s WHERE s.slot_name = $1 OR starts_with(s.slot_name, $1 || '_d'))::text,
			coalesce(confirmed_flush_lsn, '0/0')::text, pg_current_wal_insert_lsn()::text,
			EXISTS (SELECT FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND xact_start < clock_timestamp() - interval '1 second')
		FROM pg_replication_slots WHERE slot_name = $1`, c.region.incarnationName()).Scan(&at, &confirmed, &now, &writers); err != nil {
		return 0, err
	}
	if writers || confirmed < at+resumedBytesMax && !pressed || confirmed < *asked {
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
