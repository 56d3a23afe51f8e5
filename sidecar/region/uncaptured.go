package region

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"quorate/replication/capture"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/replaystop"
)

// A transaction that PostgreSQL has committed but cannot decode, or for which the logs
// have no room, is in this database and will never be in another. Every later COMMIT
// waits forever. No client was told that this transaction, or any after it, had committed.
// So the database has a surplus, and role.FateOf says what becomes of it.

// refusedMax is how often the server must end the stream with its own error at the same place before
// the error counts as permanent, unless the error itself shows that it is.
const refusedMax = 3

// refusal describes the errors with which the server ended the last streams.
type refusal struct {
	xid     uint64
	message string
	times   int
}

// uncaptured records how a stream ended. It returns err, or pgserver.ErrReplace if the database
// must be given up because of it.
func (c *connection) uncaptured(ctx context.Context, err error) error {
	if oversized, ok := errors.AsType[*shard.OversizedError](err); ok {
		return c.discardCommit(ctx, capture.Begin{Xid: oversized.Xid}, oversized.Error(), health.LargerThanTheLog)
	}
	ended, ok := errors.AsType[*capture.RefusedError](err)
	if !ok || !replaystop.Refused(err) {
		return err
	}
	tooLarge := capture.TooLarge(err)
	c.mu.Lock()
	r := &c.region.refusal
	if r.xid != ended.Begin.Xid || r.message != ended.Err.Message {
		r.xid, r.message, r.times = ended.Begin.Xid, ended.Err.Message, 0
	}
	r.times++
	giveUp := tooLarge || r.times >= refusedMax
	c.mu.Unlock()
	if !giveUp {
		return err
	}
	why, section := err.Error(), health.Undecodable
	if tooLarge {
		section = health.RowTooLarge
		why = fmt.Sprintf("transaction %d wrote a row that PostgreSQL cannot send, "+
			"because its text form is larger than 1 GiB (for example a bytea of more than 512 MiB): %v", ended.Begin.Xid, ended.Err)
	}
	return c.discardCommit(ctx, ended.Begin, why, section)
}

// discardCommit gives up the database, because a transaction in it cannot get into the log.
func (c *connection) discardCommit(ctx context.Context, lost capture.Begin, why string, section health.Section) error {
	now := time.Now()
	// The guilty session ends before leadership does, or its gateway would run the request again under the next leader.
	told := c.blameWriter(ctx, lost.Xid, why)
	if err := c.BlockClients(ctx, c.main); err != nil {
		return err
	}
	if told != nil {
		select {
		case <-told:
		case <-time.After(toldWithin):
		}
	}
	c.mu.Update(func() {
		// The stream has stopped, so it will not show whether a term that was lost meanwhile has left commits behind.
		defect := role.Surplus
		if slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return !s.Settled() && !s.NoForeignTermSinceOpen() }) {
			defect = role.Void
		}
		c.region.markDefect(defect, why)
		if c.region.database.divergent == why { // An earlier defect keeps its text and its section.
			c.region.database.section = section
		}
	})
	c.region.stoppages.Save(replaystop.Stop{
		Incarnation: c.region.database.incarnation, Transaction: lost.Xid, Region: c.cfg.Region, Committed: lost.CommitTime,
		Problem: why, Since: now, Ended: now, How: replaystop.EndedByDiscard,
	})
	return c.quarantine(ctx)
}

const (
	// blameWithin bounds the search for the session of a transaction.
	blameWithin = 3 * time.Second
	// toldWithin bounds the wait until a gateway has passed the error on. A direct connection has no gateway that could say so.
	toldWithin = time.Second
)

// blameWriter has the gateway end the session of a transaction with an error after which nobody repeats the request.
// It returns the result of Config.Blame; nil: there is no such session.
func (c *connection) blameWriter(ctx context.Context, xid uint64, why string) <-chan struct{} {
	if c.region.blame == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, blameWithin)
	defer cancel()
	pid, err := c.server.ProcessOfTransaction(ctx, uint32(xid))
	if err != nil {
		c.log.Warn("cannot find the session of a transaction that cannot be replicated, so its gateway may run it again", "transaction", xid, "err", err)
	}
	if pid == 0 {
		return nil
	}
	return c.region.blame(pid, "its transaction cannot be replicated ("+why+")")
}

// endOversizedWithin bounds the attempt to end a transaction that has outgrown the log.
const endOversizedWithin = 10 * time.Second

// endOversized ends the running transactions for which the log has no room, until ctx ends. It waits for no
// periodic check, because such a transaction, if it commits first, costs this region its database.
func (c *connection) endOversized(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case oversized := <-c.shards.Oversized():
			if err := c.endTransaction(ctx, oversized); err != nil && ctx.Err() == nil {
				c.log.Warn("cannot end a transaction for which the log has no room: its COMMIT will fail", "transaction", oversized.Xid, "err", err)
			}
		}
	}
}

func (c *connection) endTransaction(ctx context.Context, oversized *shard.OversizedError) error {
	ctx, cancel := context.WithTimeout(ctx, endOversizedWithin)
	defer cancel()
	conn, err := c.server.ConnectToServer(ctx, purpose.LargeTransactions)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	k, err := pgserver.WriterOf(ctx, conn, uint32(oversized.Xid))
	if k == nil {
		return err
	}
	return c.endWriter(ctx, conn, k, "its transaction "+oversized.Predicate())
}
