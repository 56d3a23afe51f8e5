package replay

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"strings"
	"sync"
	"time"
)

// spent knows on which tables replay has spent its time of late. Answers do not tell, because the
// server sends those of many statements at once. So watchBlockers looks now and then what runs.
type spent struct {
	mu     sync.Mutex
	tables map[string]moment

	seen, reading moment // all the time that was looked at, and that in which replay has waited for a page
}

// moment is a sum in which older times count less, as it was when the last one was added.
type moment struct {
	sum time.Duration
	at  time.Time
}

const (
	spentOver     = 10 * time.Second // after which a time counts by a third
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

// noteRunning counts the time since the last look for the table of the statement that runs, and for the disk if that waits for a page.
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
