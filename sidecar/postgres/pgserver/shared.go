package pgserver

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

const (
	// sharedIdleMax is shorter than the five seconds for which PostgreSQL waits until the sessions of a
	// database have ended, so that a SharedConn keeps nobody from renaming or dropping that.
	sharedIdleMax = 2 * time.Second
	sharedWithin  = 10 * time.Second // of one use
)

// SharedConn is one connection for short statements of many goroutines. It opens when it is needed, and
// closes when it has been idle for a moment.
type SharedConn struct {
	turn chan struct{} // holds a token while conn is in use
	conn *pgx.Conn     // nil: closed
	idle *time.Timer
}

// NewSharedConn returns one that is closed.
func NewSharedConn() *SharedConn {
	s := &SharedConn{turn: make(chan struct{}, 1)}
	s.idle = time.AfterFunc(sharedIdleMax, s.close)
	return s
}

// Do calls f, and once more if the connection turns out to be broken. The end of ctx does not
// interrupt f, because that would cost the next caller the connection.
func (s *SharedConn) Do(ctx context.Context, connect func(context.Context) (*pgx.Conn, error), f func(context.Context, *pgx.Conn) error) error {
	select {
	case s.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	done := make(chan error, 1)
	go func() {
		defer func() { <-s.turn }()
		defer s.idle.Reset(sharedIdleMax)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sharedWithin)
		defer cancel()
		done <- s.use(ctx, connect, f)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *SharedConn) use(ctx context.Context, connect func(context.Context) (*pgx.Conn, error), f func(context.Context, *pgx.Conn) error) (err error) {
	if s.conn != nil {
		if err := f(ctx, s.conn); err == nil || !s.conn.IsClosed() {
			return err
		}
	}
	if s.conn, err = connect(ctx); err != nil {
		return err
	}
	return f(ctx, s.conn)
}

func (s *SharedConn) close() {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	if s.conn != nil {
		pgsession.Close(s.conn)
		s.conn = nil
	}
}
