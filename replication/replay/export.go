package replay

import (
	"context"
	"fmt"
	"quorate/replication/pgsession"

	"github.com/jackc/pgx/v5"
)

// Exported is a snapshot that other sessions of this server can use with SET
// TRANSACTION SNAPSHOT until Release.
type Exported struct {
	Name string
	Slot uint64 // the snapshot contains exactly the effects of the slots up to here

	conn *pgx.Conn
}

// Export exports a snapshot between two batches: no Apply runs until it returns, and
// what the last one committed is visible. The replay session cannot hold a snapshot and
// continue, so another connection holds it. The snapshot matches the slot only while
// nothing but replay writes, that is, while the fence is closed. It holds back vacuum
// until Release.
func (s *Session) Export(ctx context.Context) (*Exported, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed() {
		return nil, ErrClosed
	}
	conn, err := s.cfg.open(ctx, " export", map[string]string{"search_path": "pg_catalog"})
	if err != nil {
		return nil, fmt.Errorf("export a snapshot: connect: %w", err)
	}
	e := &Exported{Slot: s.applied.Load(), conn: conn}
	_, err = conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&e.Name)
	}
	if err != nil {
		e.Release()
		return nil, fmt.Errorf("export a snapshot at slot %d: %w", e.Slot, err)
	}
	return e, nil
}

// Release ends the snapshot. It may be called again.
func (e *Exported) Release() { pgsession.Close(e.conn) }
