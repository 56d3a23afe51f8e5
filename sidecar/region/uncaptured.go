package region

import (
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/replication/capture"
	"quorate/sidecar/replaystop"
	"quorate/sidecar/shard"
)

// A transaction that PostgreSQL has committed but cannot decode, or for which the logs
// have no room, is in this database and will never be in another. Every later COMMIT
// waits forever. No client was told that this transaction, or any after it, had committed.
// So the database is given up, another region leads, and this one is re-seeded from it.
const (
	// refusedMax is how often the server must end the stream with its own error at the
	// same place before the error counts as permanent, unless the error itself shows
	// that it is.
	refusedMax = 3
	// givenUpEvery is how long the next database is kept, whatever errors its server
	// reports, after one was given up for this reason: if re-seeding does not help, it
	// is not repeated.
	givenUpEvery = time.Hour
)

// refusal describes the errors with which the server ended the last streams.
type refusal struct {
	xid     uint64
	message string
	times   int
	givenUp time.Time // when a database was last given up for such an error alone
}

// uncaptured records how a stream ended. It returns err, or pgserver.ErrReplace if the database
// must be given up because of it.
func (c *connection) uncaptured(ctx context.Context, err error) error {
	if oversized, ok := errors.AsType[*shard.OversizedError](err); ok {
		return c.discardCommit(ctx, capture.Begin{Xid: oversized.Xid}, oversized.Error())
	}
	ended, ok := errors.AsType[*capture.RefusedError](err)
	if !ok || !replaystop.Refused(err) {
		return err
	}
	tooLarge, now := capture.TooLarge(err), time.Now()
	c.mu.Lock()
	r := &c.region.refusal
	if r.xid != ended.Begin.Xid || r.message != ended.Err.Message {
		r.xid, r.message, r.times = ended.Begin.Xid, ended.Err.Message, 0
	}
	r.times++
	giveUp := tooLarge || r.times >= refusedMax && now.Sub(r.givenUp) > givenUpEvery
	c.mu.Unlock()
	if !giveUp {
		return err
	}
	if c.main.Alone() {
		return fmt.Errorf("%w: commits wait until PostgreSQL can send it, because no other region has a database that could take over", err)
	}
	why := err.Error()
	if tooLarge {
		why = fmt.Sprintf("transaction %d wrote a row that PostgreSQL cannot send, because its text form is larger than 1 GiB (for example a bytea of more than 512 MiB): %v", ended.Begin.Xid, ended.Err)
	}
	if !tooLarge {
		c.mu.Update(func() { r.givenUp = now })
	}
	return c.discardCommit(ctx, ended.Begin, why)
}

// discardCommit gives up the database, because a transaction in it cannot get into the log.
func (c *connection) discardCommit(ctx context.Context, lost capture.Begin, why string) error {
	now := time.Now()
	c.mu.Update(func() { c.region.markForReseed(why) })
	c.region.stoppages.Save(replaystop.Stop{
		Incarnation: c.region.database.incarnation, Transaction: lost.Xid, Region: c.cfg.Region, Committed: lost.CommitTime,
		Problem: why, Since: now, Ended: now, How: replaystop.EndedByDiscard,
	})
	return c.quarantine(ctx)
}
