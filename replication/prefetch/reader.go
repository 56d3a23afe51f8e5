package prefetch

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// rowsMax bounds the rows of a query, and so for how long it holds its locks.
	rowsMax = 32
	// queueMax bounds the queries that wait for a session. Further ones are dropped.
	queueMax = 1024
	// trialEvery is the least time between two trials.
	trialEvery = 5 * time.Second
	// slowFor is for how long the disk counts as slow after a query has shown that.
	slowFor = 10 * time.Second
	// idleMax is for how long a session waits for a query before it ends.
	idleMax = 2 * time.Second
	// refusedFor is for how long no session is opened after the server has had no room for one.
	refusedFor = 10 * time.Second
)

// Connect opens a session with these settings.
type Connect func(ctx context.Context, settings map[string]string) (*pgx.Conn, error)

// Reader reads ahead for one session. Suspect may be called at any time, and the other methods by one goroutine.
type Reader struct {
	connect Connect
	queue   chan query     // made at the first Read
	pending sync.WaitGroup // the queries that wait or run
	closed  chan struct{}
	close   sync.Once
	workers sync.WaitGroup

	mu           sync.Mutex // taken before that of the budget
	trial        bool       // one session is to measure the reads of a batch
	trialBegun   time.Time
	slowUntil    time.Time
	refusedUntil time.Time
}

type query struct {
	sql    string
	params [][]byte
	rows   int
}

// NewReader returns a Reader, which has no session yet.
func NewReader(connect Connect) *Reader {
	return &Reader{connect: connect, closed: make(chan struct{})}
}

// Suspect says that the caller's session was seen to wait for a page.
func (r *Reader) Suspect() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := time.Now(); now.Sub(r.trialBegun) >= trialEvery {
		r.trial, r.trialBegun = true, now
	}
}

// Wanted reports whether reads are known or suspected to be slow.
func (r *Reader) Wanted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.trial || time.Now().Before(r.slowUntil)
}

// Read has a query run for some rows, a few at a time, and does not wait for that. params returns the parameters in text
// format for the rows from one index up to another, and is not called after Read has returned. While reads are
// not known to be slow, one session runs all queries.
func (r *Reader) Read(sql string, rows int, params func(from, to int) [][]byte) {
	if r.queue == nil {
		r.queue = make(chan query, queueMax)
	}
	step := min(max(rows/sessionsMax, 1), rowsMax)
	if r.most() == 1 {
		step = rowsMax
	}
	for from := 0; from < rows && len(r.queue) < queueMax; from += step {
		to := min(from+step, rows)
		r.pending.Add(1)
		r.queue <- query{sql, params(from, to), to - from}
	}
	r.hire()
}

// most returns how many sessions there may be now.
func (r *Reader) most() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Now().Before(r.slowUntil) {
		return sessionsMax
	}
	return 1
}

// hire opens sessions for the queries that wait.
func (r *Reader) hire() {
	r.mu.Lock()
	refused := time.Now().Before(r.refusedUntil)
	r.mu.Unlock()
	for most := min(r.most(), len(r.queue)); !refused && most > 0 && sessions.take(r, most); {
		r.workers.Go(r.work)
	}
}

// work is the life of a session.
func (r *Reader) work() {
	s, err := open(r.connect)
	if err != nil {
		r.mu.Lock()
		r.refusedUntil = time.Now().Add(refusedFor)
		r.mu.Unlock()
		sessions.giveBack(r)
		return
	}
	defer s.close()
	for !sessions.giveBackSurplus(r, r.most()) {
		if !r.serve(s) {
			sessions.giveBack(r)
			return
		}
	}
}

// serve runs the next query, and reports whether the session goes on.
func (r *Reader) serve(s *session) bool {
	select {
	case q := <-r.queue:
		defer r.pending.Done()
		r.mu.Lock()
		measure := r.trial
		r.mu.Unlock()
		if s.run(q, measure).slow(q.rows) {
			r.mu.Lock()
			r.slowUntil, r.trial = time.Now().Add(slowFor), false
			r.mu.Unlock()
			r.hire()
		}
		return s.usable()
	case <-time.After(idleMax):
	case <-r.closed:
	}
	return false
}

// Settle ends a batch for which Read was called. It drops the queries that wait, and returns when none runs.
func (r *Reader) Settle() {
	for len(r.queue) > 0 {
		select {
		case <-r.queue:
			r.pending.Done()
		default:
		}
	}
	r.pending.Wait()
	sessions.forget(r)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trial = false
}

// Close ends the sessions. It may be called again, and on nil.
func (r *Reader) Close() {
	if r == nil {
		return
	}
	r.Settle()
	r.close.Do(func() { close(r.closed) })
	r.workers.Wait()
}
