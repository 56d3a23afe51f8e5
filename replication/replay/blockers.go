package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"
	"sync"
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

// blockerHolds is how long a session counts as blocking replay after it was last seen blocking, because between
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
	pid := fmt.Sprint(s.replayPID.Load())
	first := &Blocker{}
	var query string
	err = conn.QueryRow(ctx, `SELECT b.pid, coalesce(t.usename, ''), coalesce(t.application_name, ''), coalesce(t.state, ''), coalesce(left(t.query, 200), '')
		FROM (`+blockersOfReplay+`) b LEFT JOIN pg_stat_activity t ON t.pid = b.pid LIMIT 1`, pid).
		Scan(&first.PID, &first.User, &first.Application, &first.State, &query)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil, nil
	case err != nil:
		return nil, err
	case !end:
		return first, nil
	}
	termination := pgsession.Termination{Reason: pgsession.ForReplay, Of: blockersOfReplay, Args: []string{pid}}
	if spare { // A session in the way may be about to commit in a shard that this region leads.
		termination.Caution, termination.Spare = pgsession.Always, "t.wait_event = 'SyncRep'"
	}
	found, err := pgsession.Terminate(ctx, conn.PgConn(), termination)
	for _, ended := range found.Terminated() {
		s.terminated.Add(1)
		attrs := []any{"pid", ended.PID, "application", ended.Application}
		if ended.PID == int(first.PID) {
			attrs = append(attrs, "query", query)
		}
		s.cfg.Logger.Warn("terminated a session that blocked replay", attrs...)
	}
	return first, err
}

// blockersOfReplay selects the sessions for whose locks process $1 waits. Pid 0 stands for a prepared transaction, which cannot be terminated.
const blockersOfReplay = "SELECT DISTINCT pid FROM unnest(pg_blocking_pids($1::text::int4)) pid WHERE pid > 0"

// standstillAfter is how long replay may spend on one step before it stands still.
const standstillAfter = time.Second

// StandsStill reports whether replay is held up by something that does not grow with the rate of
// commits: another session's lock, or one command such as an index build.
func (s *Session) StandsStill() bool {
	if b := s.Blocker(); b != nil && time.Since(b.Since) >= standstillAfter {
		return true
	}
	begun := cmp.Or(s.running.awaited.Load(), s).stepBegun.Load()
	return begun != nil && time.Since(*begun) >= standstillAfter
}

// beginStep notes the beginning of a step that may take long, until end is called.
func (s *Session) beginStep() (end func()) {
	now := time.Now()
	s.stepBegun.Store(&now)
	return func() { s.stepBegun.Store(nil) }
}

// spent tracks on which tables replay has recently spent its time. Answers do not tell, because the server sends
// the answers of many statements at once. So watchBlockers samples the running statement now and then.
type spent struct {
	mu     sync.Mutex
	tables map[string]moment

	seen, reading moment // all the sampled time, and the part of it in which replay waited for a page
}

// moment is a decaying sum of durations, as it was when the last duration was added.
type moment struct {
	sum time.Duration
	at  time.Time
}

const (
	spentOver     = 10 * time.Second // the age at which a duration counts by about a third
	spentOnTables = 100
)

func (m moment) now(now time.Time) time.Duration {
	return time.Duration(float64(m.sum) * math.Exp(-float64(now.Sub(m.at))/float64(spentOver)))
}

func (s *spent) add(table string, took time.Duration, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tables == nil || len(s.tables) >= spentOnTables {
		s.tables = make(map[string]moment)
	}
	s.tables[table] = moment{s.tables[table].now(now) + took, now}
}

// look counts the time since the last look.
func (s *spent) look(reading bool, took time.Duration, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen = moment{s.seen.now(now) + took, now}
	if reading {
		s.reading = moment{s.reading.now(now) + took, now}
	}
}

// diskPart returns in what part of the looks replay has waited for a page. A few looks say little.
func (s *spent) diskPart(now time.Time) float64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return float64(s.reading.now(now)) / float64(max(s.seen.now(now), time.Second))
}

// DiskPart returns in what part of its long batches replay has waited for pages of late.
func (s *Session) DiskPart() float64 { return s.spent.diskPart(time.Now()) }

// most returns the table on which most time was spent, and what part of all time that was.
func (s *spent) most(now time.Time) (table string, part float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, m := range s.tables {
		if p := float64(m.now(now)) / float64(spentOver); p > part {
			table, part = name, p
		}
	}
	return table, part
}

// Slowest returns the table on which replay has spent most of its time of late, and what part of
// all time that was; "": none is known.
func (s *Session) Slowest() (table string, part float64) { return s.spent.most(time.Now()) }

// tableOf finds the table in a statement of a plan: columns have no such prefix.
var tableOf = regexp.MustCompile(`"(?:[^"]|"")+"\."(?:[^"]|"")+"`)

// noteRunning counts the time since the last look for the table of the statement that runs, and for the disk if that statement waits for a page.
func (s *Session) noteRunning(ctx context.Context, took time.Duration) error {
	conn, err := s.adminConn(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second) // as in endBlockers
	defer cancel()
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	// The last two events are waits for a read that another process has begun.
	const look = `SELECT coalesce(max(query), ''), coalesce(bool_or(lower(wait_event COLLATE "C") IN ('datafileread', 'bufferio', 'aioiocompletion')), false)
		FROM pg_stat_activity WHERE pid = $1 AND state = 'active'`
	var running string
	var reading bool
	if err := conn.QueryRow(ctx, look, int32(s.replayPID.Load())).Scan(&running, &reading); err != nil {
		return fmt.Errorf("look what replay is doing: %w", err)
	}
	if s.spent.look(reading, took, time.Now()); reading {
		s.prefetcher.Suspect()
	}
	if table := tableOf.FindString(running); table != "" {
		s.spent.add(strings.ReplaceAll(table, `"`, ""), took, time.Now())
	}
	return nil
}
