package streaming

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// useWithin bounds one use of the session, because the stream may wait for it.
const useWithin = 5 * time.Second

// session is opened when it is needed.
type session struct {
	connect func(ctx context.Context) (*pgx.Conn, error)

	mu   sync.Mutex
	conn *pgx.Conn
	used time.Time
}

// do lets a query run to its end even if ctx ends, so that its caller knows what it has done.
func (s *session) do(ctx context.Context, use func(context.Context, *pgx.Conn) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), useWithin)
	defer cancel()
	if s.conn != nil && pgsession.Ended(s.conn.PgConn()) {
		pgsession.Close(s.conn)
		s.conn = nil
	}
	if s.conn == nil {
		conn, err := s.connect(ctx)
		if err != nil {
			return err
		}
		s.conn = conn
	}
	s.used = time.Now()
	return use(ctx, s.conn)
}

func (s *session) closeIfUnused(period time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil && time.Since(s.used) >= period {
		pgsession.Close(s.conn)
		s.conn = nil
	}
}
