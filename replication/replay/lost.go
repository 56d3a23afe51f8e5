package replay

import (
	"context"
	"fmt"

	"quorate/replication/pgsession"
)

// lossesMax bounds how often the server may end the connection during one batch, or during the attempts to get
// another. More losses suggest that the batch itself causes them.
const lossesMax = 5

// lost reports whether err is the loss of a connection that the Session replaces.
func (s *Session) lost(ctx context.Context, err error) bool {
	return err != nil && s.cfg.SameServer != nil && ctx.Err() == nil && pgsession.Lost(err)
}

// standAgain is stand for a Session that has lost or given up its connection.
func (s *Session) standAgain(ctx context.Context) (uint64, error) {
	for losses := 0; ; losses++ {
		if progress, err := s.stand(ctx); !s.lost(ctx, err) || losses == lossesMax {
			return progress, err
		}
	}
}

// committedBeforeLoss gets a new connection, and reports whether the lost one has committed the batch that ends at a
// slot. The new connection waits for the origin, so the lost one cannot commit afterwards.
func (s *Session) committedBeforeLoss(ctx context.Context, last uint64) (bool, error) {
	s.retries.Add(1)
	progress, err := s.standAgain(ctx)
	if err != nil || progress == last {
		return err == nil, err
	}
	return false, s.standsWhereItWas(progress)
}

// Renew replaces the connection that applies if the server has ended it between two batches, because the database may be
// closed to new ones when it is needed. It closes the second connection while no batch takes long. It does nothing during
// a batch, or with a Shared.
func (s *Session) Renew(ctx context.Context) error {
	if s.cfg.Shared != nil || !s.mu.TryLock() {
		return nil
	}
	defer s.mu.Unlock()
	if s.closed() {
		return nil
	}
	s.admin.closeIfUnused()
	if !pgsession.Ended(s.conn.PgConn()) {
		return nil
	}
	s.drop()
	err := s.reconnect(ctx)
	if err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	return nil
}
