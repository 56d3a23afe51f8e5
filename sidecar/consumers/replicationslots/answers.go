package replicationslots

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/walsend"
)

// answers are those that functions in SQL have yet to read: one for each session at most.
type answers struct {
	mu     sync.Mutex
	unread map[*consumer]catalog.SlotAnswer
}

// answer gives the outcome of a call to the function that waits for it. The caller must forget it later.
func (s *Service) answer(ctx context.Context, c *consumer, ticket string, lsn walsend.LSN, failure error) error {
	a := catalog.SlotAnswer{Ticket: ticket, LSN: lsn.String()}
	if why, ok := errors.AsType[*walsend.Error](failure); ok {
		a.Code, a.Message, a.Hint = why.Code, why.Message, why.Hint
	} else if failure != nil {
		a.Code, a.Message = codeInternal, failure.Error()
	}
	s.answers.mu.Lock()
	s.answers.unread[c] = a
	s.answers.mu.Unlock()
	return s.inFirst(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		s.answers.mu.Lock()
		unread := slices.Collect(maps.Values(s.answers.unread))
		s.answers.mu.Unlock()
		return catalog.PublishSlotAnswers(ctx, conn, unread)
	})
}

func (a *answers) forget(c *consumer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.unread, c)
}
