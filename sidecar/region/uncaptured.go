package region

import (
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/replication/capture"
	"quorate/sidecar/replaystop"
)

// A transaction that PostgreSQL has committed but cannot decode is in this database and
// will never be in another. Every later COMMIT waits forever. No client was told that
// this transaction, or any after it, had committed. So the database is given up,
// another region leads, and this one is re-seeded from it.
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
	c.mu.Update(func() {
		if !tooLarge {
			r.givenUp = now
		}
		c.region.markForReseed(why)
	})
	c.region.stoppages.Save(replaystop.Stop{
		Incarnation: c.region.database.incarnation, Transaction: ended.Begin.Xid, Region: c.cfg.Region, Committed: ended.Begin.CommitTime,
		Problem: why, Since: now, Ended: now, How: replaystop.EndedByDiscard,
	})
	return c.quarantine(ctx)
}
