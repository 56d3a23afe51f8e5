package catalog

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/tick"
)

// Patience is how long a region that could go on leading tries to close its fences for another.
type Patience struct {
	Until time.Time // the region gives up
	// Connect opens a session that ends the transactions in the way, from the time Ends on. nil: none is ended.
	Connect func(context.Context) (*pgx.Conn, error)
	Ends    time.Time
}

const (
	// yieldLockTimeout bounds each attempt: new writers queue behind it, and those that are in the way
	// of others must go first.
	yieldLockTimeout = 500 * time.Millisecond
	// arrivalGrace is how long a transaction may go on that has passed the fence just before an attempt.
	arrivalGrace = 200 * time.Millisecond
	// exitWithin is how long terminated sessions may take to exit, and endingMax bounds all of that.
	exitWithin = 3 * time.Second
	endingMax  = 15 * time.Second
)

// BusyError says why the fences were not closed.
type BusyError struct{ Open, Committing int }

func (e *BusyError) Error() string {
	switch {
	case e.Open > 1:
		return fmt.Sprintf("%d transactions did not end in time, %d of them in COMMIT", e.Open, e.Committing)
	case e.Committing > 0:
		return "a transaction did not end in time; it is in COMMIT"
	}
	return "a transaction did not end in time"
}

// YieldFence is CloseFence for a region that may change its mind. It ends no session that is in
// COMMIT, and others only if p says so. It leaves writers alone that have not passed the fence. If it
// returns an error, the fence may be open or closed.
func YieldFence(ctx context.Context, conn *pgx.Conn, shard string, counter, replica int64, p Patience) error {
	if err := yield(ctx, conn, movement("close_fence", shard, counter, replica), holdersOfFence, p); err != nil {
		return fmt.Errorf("close the fence of shard %s at ballot %d.%d: %w", shard, counter, replica, err)
	}
	return nil
}

// Yield is the same for a gate.
func (g Gate) Yield(ctx context.Context, conn *pgx.Conn, counter, replica int64, p Patience) error {
	if err := yield(ctx, conn, g.movement(counter, replica, false), g.holders(), p); err != nil {
		return fmt.Errorf("close the gate of shard %s at ballot %d.%d: %w", g.Shard, counter, replica, err)
	}
	return nil
}

func yield(ctx context.Context, conn *pgx.Conn, statement, holders string, p Patience) error {
	e := ender{connect: p.Connect, waiter: conn.PgConn().PID()}
	defer e.close()
	for limit := p.Until.Add(endingMax); ; {
		attempt, stop := min(yieldLockTimeout, max(time.Until(p.Until), fenceLockTimeout)), func() (bool, error) { return false, nil }
		if grace := max(time.Until(p.Ends), arrivalGrace); p.Connect != nil && grace < yieldLockTimeout {
			attempt, stop = grace+yieldLockTimeout-fenceLockTimeout, e.start(ctx, grace)
		}
		moved, err := moveFenceWithin(ctx, conn, statement, attempt)
		ended, failed := stop()
		if !IsLocked(err) {
			if err == nil && !moved {
				err = ErrStaleBallot
			}
			return err
		}
		var busy BusyError
		err = conn.QueryRow(ctx, "SELECT count(*), count(*) FILTER (WHERE waits) FROM ("+candidates+holders+") c", conn.Config().Database).Scan(&busy.Open, &busy.Committing)
		now := time.Now()
		switch {
		case err != nil:
			return err
		case ended && now.Before(limit):
			p.Until = now.Add(exitWithin) // or they would have been ended for nothing
		case now.After(p.Until) && failed != nil:
			return errors.Join(failed, &busy)
		case now.After(p.Until):
			return &busy
		}
		if err := tick.Sleep(ctx, fenceLockTimeout/4); err != nil {
			return err
		}
	}
}

// ender ends the transactions for which the closing of a fence waits. It does so from a second session, while that
// lock stays in the queue. Between two attempts new transactions pass the fence, so on a busy server they would never run out.
type ender struct {
	connect func(context.Context) (*pgx.Conn, error)
	waiter  uint32    // the process that closes the fence
	conn    *pgx.Conn // nil: not needed yet
}

// inCommit is a condition on t, a row of pg_stat_get_activity. It includes what precedes the wait for a majority: deferred
// triggers, and the flush. A statement that only writes WAL is met in another state soon.
const inCommit = `t.wait_event IN ('SyncRep', 'WALWrite', 'WalWrite', 'WALSync', 'WalSync')
	OR t.state = 'active' AND t.wait_event IS DISTINCT FROM 'ClientRead' AND t.query ~* '^[[:space:]]*(commit|end)\M[[:space:][:alpha:]]*;?[[:space:]]*$' COLLATE "C"`

// start begins after the time grace. stop reports whether a session was terminated.
func (e *ender) start(ctx context.Context, grace time.Duration) (stop func() (ended bool, err error)) {
	stopped, cancel := context.WithCancel(ctx) // the queries do not use it, because its end would cost the session
	var running sync.WaitGroup
	var ended bool
	var err error
	running.Go(func() {
		begins := time.Now().Add(grace)
		if tick.Sleep(stopped, arrivalGrace/2) != nil {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, exitWithin)
		defer cancel()
		if e.conn == nil || e.conn.IsClosed() {
			if e.conn, err = e.connect(ctx); err != nil {
				err = fmt.Errorf("connect to end open transactions: %w", err)
			}
		}
		for pause := time.Until(begins); err == nil && tick.Sleep(stopped, max(pause, 0)) == nil; pause = fenceLockTimeout / 4 {
			var found pgsession.Sessions
			found, err = pgsession.Terminate(ctx, e.conn.PgConn(), pgsession.Termination{Reason: pgsession.ForFence,
				Of: `SELECT a.pid FROM pg_stat_activity a WHERE a.pid IN (SELECT unnest(pg_blocking_pids($1::int)))
					AND a.backend_type NOT IN (` + serversOwn + `) AND NOT (` + ownname.Session + ` AND a.usename = session_user)`,
				Args: []string{strconv.FormatUint(uint64(e.waiter), 10)}, Spare: "t.backend_type = " + cron + " OR " + inCommit})
			ended = ended || len(found.Terminated()) > 0
		}
	})
	return func() (bool, error) {
		cancel()
		running.Wait()
		return ended, err
	}
}

func (e *ender) close() {
	if e.conn != nil {
		pgsession.Close(e.conn)
	}
}

// HasWriters reports whether TerminateWriters would end a session.
func HasWriters(ctx context.Context, conn *pgx.Conn, spared ...uint32) (has bool, err error) {
	which := writers
	if len(spared) > 0 {
		if which, err = writersBeside(ctx, conn, spared); err != nil || which == "" {
			return false, err
		}
	}
	if err := conn.QueryRow(ctx, "SELECT EXISTS ("+candidates+which+")", conn.Config().Database).Scan(&has); err != nil {
		return false, fmt.Errorf("look for writing sessions: %w", err)
	}
	return has, nil
}
