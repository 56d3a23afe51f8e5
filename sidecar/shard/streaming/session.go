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
	mu sync.Mutex
	pgsession.OnDemand
}

// do lets a query run to its end even if ctx ends, so that its caller knows what it has done.
func (s *session) do(ctx context.Context, use func(context.Context, *pgx.Conn) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), useWithin)
	defer cancel()
	conn, err := s.Conn(ctx)
	if err != nil {
		return err
	}
	return use(ctx, conn)
}

func (s *session) closeIfUnused(period time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.CloseIfUnused(period)
}
