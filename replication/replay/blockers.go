package replay

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// A look at the locks costs about as much as a small batch, and on a busy machine many
// batches take a while without being blocked. So there are fewer looks unless clients wait
// for the batch, or it was seen to be blocked.
const (
	watchPromoting = 50 * time.Millisecond
	watchElse      = 200 * time.Millisecond
)

// blockerHolds is how long a session counts as blocking replay after it was seen to: between
// two attempts replay waits for nothing.
const blockerHolds = 3 * time.Second

// Blocker is a session that holds a lock which replay waits for.
type Blocker struct {
	PID                      int32
	User, Application, State string
	Since                    time.Time // when replay was first seen to wait, for this session or another
	seen                     time.Time
}

// Blocker returns the session that holds up replay; nil: none does.
func (s *Session) Blocker() *Blocker {
	b := s.blocker.Load()
	if b == nil || time.Since(b.seen) > blockerHolds {
		return nil
	}
	return b
}

func (s *Session) watchPause(blocked bool) time.Duration {
	if blocked || s.promoting.Load() {
		return watchPromoting
	}
	return watchElse
}

// watchBlockers checks, while a batch is applied, for sessions that hold locks the
// batch waits for. It terminates them when they have blocked it for MaxReaderDelay in
// total, or at once during a promotion. The returned function stops the check and waits
// for its end.
func (s *Session) watchBlockers(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	looked := time.Now()
	// Most batches need no goroutine.
	begin := time.AfterFunc(s.watchPause(false), func() {
		defer close(done)
		var since time.Time // when the batch first waited
		for ctx.Err() == nil {
			blocker, err := s.endBlockers(ctx, !since.IsZero() && time.Since(since) >= s.cfg.MaxReaderDelay || s.promoting.Load())
			if err != nil && ctx.Err() == nil {
				s.cfg.Logger.Warn("cannot list sessions that block replay", "err", err)
			}
			blocked := blocker != nil
			if blocked {
				blocker.seen = time.Now()
				if since.IsZero() {
					since = blocker.seen
				}
				blocker.Since = since
				s.blocker.Store(blocker)
				s.yieldTo(blocker)
			}
			if !blocked && err == nil {
				if err := s.noteRunning(ctx, time.Since(looked)); err != nil && ctx.Err() == nil {
					s.cfg.Logger.Warn("cannot tell which table keeps replay busy", "err", err)
				}
			}
			looked = time.Now()
			select {
			case <-ctx.Done():
			case <-time.After(s.watchPause(blocked)):
			}
		}
	})
	return func() {
		cancel()
		if !begin.Stop() {
			<-done
			s.blocker.Store(nil)
		}
	}
}

// endBlockers returns a session whose lock replay waits for; nil: it waits for none. With
// end it terminates the sessions in the way.
func (s *Session) endBlockers(ctx context.Context, end bool) (*Blocker, error) {
	if s.replayPID.Load() == 0 { // it waits for a connection, which has a watch of its own
		return nil, nil
	}
	conn, err := s.adminConn(ctx)
	if err != nil {
		return nil, err
	}
	// Wait for the answer even if the batch is done in the meantime: an interrupted
	// query would cost the standing connection.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	spare := s.cfg.SpareCommits != nil && s.cfg.SpareCommits()
	first, _, err := s.askBlockers(ctx, conn, nil, spare)
	if first == nil || err != nil || !end {
		return first, err
	}
	err = pgsession.WithSignalled(ctx, conn.PgConn(), func(signalled *pgsession.Signalled) (err error) {
		var writers []string
		if spare { // A session in the way may be about to commit in a shard that this region leads.
			done := pgsession.Interrupt(ctx)
			defer func() { done(writers) }()
		}
		first, writers, err = s.askBlockers(ctx, conn, signalled, spare)
		return err
	})
	return first, err
}

// askBlockers runs the query of endBlockers. Unless signalled is nil, it terminates the sessions that are not among these: one
// that is keeps its locks until it has exited. writers are the terminated sessions that had written.
func (s *Session) askBlockers(ctx context.Context, conn *pgx.Conn, signalled *pgsession.Signalled, spare bool) (first *Blocker, writers []string, err error) {
	var exiting []string
	if signalled != nil {
		exiting = signalled.Names()
	}
	// Pid 0 stands for a prepared transaction, which cannot be terminated.
	rows, err := conn.Query(ctx, `
		SELECT b.pid, coalesce(t.usename, ''), coalesce(t.application_name, ''), coalesce(t.state, ''), coalesce(left(t.query, 200), ''), coalesce(n.session, ''), t.backend_xid IS NOT NULL,
		       CASE WHEN NOT $2::bool OR n.session IS NULL OR n.session = ANY ($4::text[]) OR $3 AND t.wait_event IS NOT DISTINCT FROM 'SyncRep' THEN false ELSE pg_terminate_backend(b.pid) END
		  FROM (SELECT DISTINCT pid FROM unnest(pg_blocking_pids($1::int4)) pid WHERE pid > 0) b LEFT JOIN pg_stat_activity t ON t.pid = b.pid,
		       LATERAL (SELECT `+pgsession.Name+` AS session) n`,
		int32(s.replayPID.Load()), signalled != nil, spare, exiting)
	if err != nil {
		return nil, nil, err
	}
	defer rows.Close()
	for rows.Next() {
		b := &Blocker{}
		var query, session string
		var wrote, ended bool
		if err := rows.Scan(&b.PID, &b.User, &b.Application, &b.State, &query, &session, &wrote, &ended); err != nil {
			return first, writers, err
		}
		if first == nil {
			first = b
		}
		if !ended {
			continue
		}
		if signalled.Add(session); wrote {
			writers = append(writers, session)
		}
		s.terminated.Add(1)
		s.cfg.Logger.Warn("terminated a session that blocked replay", "pid", b.PID, "application", b.Application, "query", query)
	}
	return first, writers, rows.Err()
}
