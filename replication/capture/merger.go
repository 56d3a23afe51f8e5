package capture

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/entry"
)

// ErrOutOfOrder ends a stream whose commit precedes what other streams have passed on. New streams, which begin
// together, deliver it in its place.
var ErrOutOfOrder = errors.New("the streams of the databases must begin again")

// Merger makes the streams of several databases look like one. Its Handler and its Pieces are called by one stream
// at a time, with the commits in the Order of the WAL.
type Merger struct {
	ctx      context.Context
	handler  Handler
	pieces   Pieces
	attempts atomic.Uint64 // no two streams may give the same number to an attempt

	mu      sync.Mutex
	order   Order
	lanes   int
	turn    *Lane         // is calling the Handler, or is between a commit's Begin and its end
	changed chan struct{} // closed when a lane that waits should look again; nil: none waits
}

// NewMerger returns a Merger for streams that all end with ctx, or as soon as one of them fails.
func NewMerger(ctx context.Context, h Handler, p Pieces) *Merger {
	m := &Merger{ctx: ctx, handler: h, pieces: p}
	m.attempts.Store(firstAttempt())
	return m
}

// firstAttempt returns a number above those of all earlier attempts. No stream sends a thousand million large
// transactions a second.
func firstAttempt() uint64 { return uint64(time.Now().UnixNano()) }

// Lane is the Handler and the Pieces of one database's stream.
type Lane struct {
	merger   *Merger
	database entry.Database
	left     bool        // the merger's lock guards it
	late     *lateLane   // the same; nil: the other lanes wait for this one
	gathered atomic.Bool // it has passed something on since its last Drained
	err      error       // why Begin has not reached the Handler
}

// Join adds the lane of a database that has no commit to send up to a position. From now on the other lanes wait for it.
func (m *Merger) Join(db entry.Database, since entry.LSN) *Lane {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.order.Join(db, since)
	m.lanes++
	return &Lane{merger: m, database: db}
}

// nearBytes is how far a late lane may be behind the others when they begin to wait for it.
const nearBytes = 1 << 20

// lateLane is the state of a lane between JoinLate and Enter.
type lateLane struct {
	reached entry.LSN
	near    chan struct{} // nil once it is closed
}

// JoinLate adds the lane of a database that has no commit after since, and gets none before Enter. A new walsender
// first reads all WAL since the oldest open transaction began, so no lane waits for this one yet. near is closed when the
// lane has caught up with the others.
func (m *Merger) JoinLate(db entry.Database, since entry.LSN) (_ *Lane, near <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lanes++
	l := &Lane{merger: m, database: db, late: &lateLane{reached: since, near: make(chan struct{})}}
	return l, l.late.near
}

// Enter makes the other lanes wait for one that has joined late.
func (l *Lane) Enter() {
	l.merger.mu.Lock()
	defer l.merger.mu.Unlock()
	l.merger.order.Join(l.database, l.late.reached)
	l.late = nil
}

// reach notes a position of the lane's stream. The first ones only repeat where the replication slot stands.
func (l *lateLane) reach(lsn, others entry.LSN) {
	if lsn <= l.reached {
		return
	}
	if l.reached = lsn; l.near != nil && lsn+nearBytes >= others {
		close(l.near)
		l.near = nil
	}
}

// Interrupt ends the waits of a lane whose stream is being ended. The other lanes wait for it until Leave.
func (l *Lane) Interrupt() {
	l.merger.mu.Lock()
	defer l.merger.mu.Unlock()
	l.left = true
	l.merger.wake()
}

// Leave removes a lane whose stream has ended. If that had a commit under way, the lane stays, and all streams must end.
func (l *Lane) Leave() error {
	m := l.merger
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.turn == l || l.err != nil || l.gathered.Load() {
		return fmt.Errorf("%w: that of database %s has ended within a commit", ErrOutOfOrder, l.database)
	}
	m.order.Leave(l.database)
	m.lanes--
	return m.advance(m.ctx)
}

func (m *Merger) wake() {
	if m.changed != nil {
		close(m.changed)
		m.changed = nil
	}
}

// advance passes on how far all lanes are, unless one has the turn and will. The caller holds mu.
func (m *Merger) advance(ctx context.Context) error {
	m.wake()
	if m.turn != nil {
		return nil
	}
	if lsn := m.order.Advance(); lsn != 0 {
		return m.handler.Position(ctx, lsn)
	}
	return nil
}

// take waits for the turn. With inOrder it also waits until the commit that the lane holds may pass. The caller holds mu.
func (l *Lane) take(inOrder bool) error {
	m := l.merger
	for m.turn != nil || inOrder && !m.order.MayPass(l.database) {
		if l.left {
			return context.Canceled
		}
		if m.changed == nil {
			m.changed = make(chan struct{})
		}
		changed := m.changed
		m.mu.Unlock()
		select {
		case <-changed:
		case <-m.ctx.Done():
		}
		m.mu.Lock()
		if err := m.ctx.Err(); err != nil {
			return err
		}
	}
	m.turn = l
	return nil
}

// inTurn makes a call that needs no place in the order.
func (l *Lane) inTurn(ctx context.Context, call func() error) error {
	m := l.merger
	m.mu.Lock()
	if m.turn == l {
		m.mu.Unlock()
		return call()
	}
	err := l.take(false)
	m.mu.Unlock()
	if err != nil {
		return err
	}
	err = call()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.turn = nil
	return errors.Join(err, m.advance(ctx))
}

// Begin implements Handler. The lane keeps the turn until the end of the commit.
func (l *Lane) Begin(b Begin) Disposition {
	m := l.merger
	m.mu.Lock()
	if l.late != nil || !m.order.Hold(l.database, b.CommitLSN) {
		l.err = fmt.Errorf("%w: database %s has a commit at %s, which the others have passed", ErrOutOfOrder, l.database, b.CommitLSN)
	}
	m.wake()
	waits := l.err == nil && !m.order.MayPass(l.database)
	if waits {
		m.mu.Unlock()
		l.err = l.Drained(m.ctx) // earlier commits do not wait with this one
		m.mu.Lock()
	}
	if l.err == nil {
		l.err = l.take(true)
	}
	m.mu.Unlock()
	if l.err != nil {
		return Digest
	}
	if waits {
		b.Times.Merged = time.Now()
	}
	if l.database != 0 {
		b.Schema = "" // shards divide only the first database
	}
	return m.handler.Begin(b)
}

// end ends the turn of a commit that was passed on.
func (l *Lane) end(ctx context.Context, lsn entry.LSN) error {
	m := l.merger
	m.mu.Lock()
	defer m.mu.Unlock()
	m.order.Pass(l.database, lsn)
	m.turn = nil
	return m.advance(ctx)
}

// Entry implements Handler.
func (l *Lane) Entry(ctx context.Context, p entry.Payload) error {
	p.Header.Database = l.database
	l.gathered.Store(true)
	if err := l.merger.handler.Entry(ctx, p); err != nil || !p.Type.IsCommit() {
		return err
	}
	return l.end(ctx, p.Header.EndLSN)
}

// Digest implements Handler.
func (l *Lane) Digest(ctx context.Context, h entry.Header) error {
	if l.err != nil {
		return l.err
	}
	h.Database = l.database
	if err := l.merger.handler.Digest(ctx, h); err != nil {
		return err
	}
	return l.end(ctx, h.EndLSN)
}

// Position implements Handler.
func (l *Lane) Position(ctx context.Context, lsn entry.LSN) error {
	m := l.merger
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.late != nil {
		l.late.reach(lsn, m.order.told)
		return nil
	}
	m.order.Reach(l.database, lsn)
	return m.advance(ctx)
}

// reach is Position for a stream that is busy with a running transaction, and for which other lanes may wait.
func (l *Lane) reach(ctx context.Context, lsn entry.LSN) error {
	l.merger.mu.Lock()
	alone := l.merger.lanes == 1
	l.merger.mu.Unlock()
	if alone {
		return nil
	}
	return l.Position(ctx, lsn)
}

// Drained implements Handler.
func (l *Lane) Drained(ctx context.Context) error {
	if !l.gathered.Swap(false) {
		return nil
	}
	return l.inTurn(ctx, func() error { return l.merger.handler.Drained(ctx) })
}

// Piece implements Pieces.
func (l *Lane) Piece(ctx context.Context, schema string, p entry.Payload) (number uint64, err error) {
	if p.Header.Database = l.database; l.database != 0 {
		schema = ""
	}
	err = l.inTurn(ctx, func() (err error) {
		number, err = l.merger.pieces.Piece(ctx, schema, p)
		return err
	})
	return number, err
}

// Continues implements Pieces.
func (l *Lane) Continues(attempt uint64) bool { return l.merger.pieces.Continues(attempt) }

// GiveUp implements Pieces.
func (l *Lane) GiveUp(ctx context.Context, p entry.Payload) error {
	p.Header.Database = l.database
	return l.inTurn(ctx, func() error {
		l.gathered.Store(true)
		return l.merger.pieces.GiveUp(ctx, p)
	})
}
