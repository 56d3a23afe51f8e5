package sequence

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// relistEvery is how often, at most, a Sampler lists the sequences because of Changes.
	relistEvery = time.Second
	// changesMax bounds the transactions that Changes remembers. Replay has long ended the earlier ones.
	changesMax = 1000
)

// Changes are the transactions in which replay has changed the schema. A follower's Sampler lists the
// sequences again when one of them has ended, so that a promotion does not have to. The zero value is
// ready for use, also by several goroutines.
type Changes struct {
	mu    sync.Mutex
	xids  []uint64 // may still be running
	ended bool     // a change is visible that is not among xids
}

// Note follows a change of the schema on conn, before its transaction ends.
func (c *Changes) Note(ctx context.Context, conn *pgx.Conn) error {
	var xid *uint64
	if err := conn.QueryRow(ctx, "SELECT pg_catalog.pg_current_xact_id_if_assigned()", pgx.QueryExecModeDescribeExec).Scan(&xid); err != nil {
		return fmt.Errorf("ask for the transaction that changed the schema: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case xid == nil: // the command ran outside a transaction block
		c.ended = true
	case !slices.Contains(c.xids, *xid):
		if c.xids = append(c.xids, *xid); len(c.xids) > changesMax {
			c.xids, c.ended = slices.Delete(c.xids, 0, 1), true
		}
	}
	return nil
}

func (c *Changes) running() []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.xids)
}

// take forgets the transactions that have ended, and reports whether any change has since the last call.
func (c *Changes) take(ended []uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	some := c.ended || len(ended) > 0
	c.xids, c.ended = slices.DeleteFunc(c.xids, func(xid uint64) bool { return slices.Contains(ended, xid) }), false
	return some
}

// Watch makes the Sampler rely on c for the changes that replay makes. Without it, each promotion lists the sequences.
func (s *Sampler) Watch(c *Changes) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changes = c
}

// noticeChanges makes the list of sequences stale if replay may have changed it. The caller holds mu.
func (s *Sampler) noticeChanges(ctx context.Context) error {
	if s.changes == nil {
		s.stale = true
		return nil
	}
	var ended []uint64
	if running := s.changes.running(); len(running) > 0 {
		var err error
		if ended, err = s.visible(ctx, running); err != nil {
			return err
		}
	}
	s.stale = s.changes.take(ended) || s.stale || s.recheck
	s.noticed, s.recheck = time.Now(), false
	return nil
}
