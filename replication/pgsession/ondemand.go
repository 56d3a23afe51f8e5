package pgsession

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// RestAfter is how long a session that is opened on demand stays open without work.
const RestAfter = 10 * time.Second

// OnDemand is a session that exists only while there is work for it. It is for one goroutine at a time.
type OnDemand struct {
	Connect func(context.Context) (*pgx.Conn, error)
	SetUp   string // SQL for each new session; may be empty

	conn *pgx.Conn
	used time.Time
}

// Conn returns the session. It opens one if there is none, or if the server has ended the last.
func (s *OnDemand) Conn(ctx context.Context) (*pgx.Conn, error) {
	if s.conn != nil && Ended(s.conn.PgConn()) {
		s.Close()
	}
	if s.conn == nil {
		conn, err := s.Connect(ctx)
		if err != nil {
			return nil, err
		}
		if s.SetUp != "" {
			if _, err := conn.Exec(ctx, s.SetUp); err != nil {
				Close(conn)
				return nil, err
			}
		}
		s.conn = conn
	}
	s.used = time.Now()
	return s.conn, nil
}

// Lender lends an existing session for a short step.
type Lender func(context.Context, func(*pgx.Conn) error) error

// Borrow runs a short step in a session of the lender, or in this one if the lender is nil.
func (s *OnDemand) Borrow(ctx context.Context, lender Lender, step func(*pgx.Conn) error) error {
	if lender != nil {
		return lender(ctx, step)
	}
	conn, err := s.Conn(ctx)
	if err != nil {
		return err
	}
	return step(conn)
}

// CloseIfUnused closes the session unless Conn was called within a period.
func (s *OnDemand) CloseIfUnused(period time.Duration) {
	if time.Since(s.used) >= period {
		s.Close()
	}
}

// Close closes the session, if there is one.
func (s *OnDemand) Close() {
	if s.conn != nil {
		Close(s.conn)
		s.conn = nil
	}
}
