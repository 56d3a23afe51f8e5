package region

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/sidecar/ledger"
	"quorate/sidecar/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/tick"
	"quorate/tracing/wait"
)

// This file tells package wait what keeps this region's commits waiting.

// stampsOf begins the stamps of a commit that capture has received completely.
func stampsOf(times capture.Times, h entry.Header) *shard.Stamps {
	return &shard.Stamps{Commit: wait.Commit{
		Transaction: wait.Transaction{Header: h}, Committed: times.Committed, Sent: times.Sent, Received: times.Received, Merged: times.Merged, Captured: time.Now(),
	}}
}

// noteHold records why nothing more can be confirmed. The caller holds mu.
func (r *Region) noteHold(cause wait.Cause, commit *wait.Commit) {
	if waits := r.shards.Waits(); !waits.Holds(cause, commit) {
		waits.Hold(cause, commit, time.Now())
	}
}

// noteObstacle records what the first pending position waits for. The caller holds mu.
func (r *Region) noteObstacle() {
	switch r.ledger.Obstacle() {
	case ledger.NoObstacle:
		r.noteHold(wait.Unexplained, nil)
	case ledger.NotEffective:
		var commit *wait.Commit
		if stamps := r.ledger.Pending[0].Note; stamps != nil {
			commit = &stamps.Commit
		}
		r.noteHold(wait.EarlierCommit, commit)
	case ledger.NotCovered:
		r.noteHold(wait.Sequences, nil)
	case ledger.NotVetted:
		r.noteHold(wait.WALSearch, nil)
	}
}

// flushesEvery is how often a leader that exports spans asks its server how far the WAL is on disk.
const flushesEvery = 50 * time.Millisecond

// watchFlushes lets traces tell the server's flush from its decoding, until ctx ends. The stream cannot: it is
// silent during both. A failure costs only that distinction, so it does not end the connection.
func (c *connection) watchFlushes(ctx context.Context) error {
	leads := func() bool {
		return slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return !s.Proposing().IsZero() })
	}
	for c.shards.Traces() && ctx.Err() == nil {
		c.mu.Lock()
		wanted := leads()
		c.mu.Unlock()
		if wanted {
			if err := c.sampleFlushes(ctx, leads); err != nil && ctx.Err() == nil {
				c.log.Debug("cannot read how far the WAL is flushed, retrying", "err", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-tick.After(tick.Idle):
		}
	}
	return nil
}

// sampleFlushes returns when the region no longer leads. It calls leads under mu.
func (c *connection) sampleFlushes(ctx context.Context, leads func() bool) error {
	conn, err := c.server.Connect(ctx, purpose.FlushWatch)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	for wanted := true; wanted; {
		asked := time.Now()
		position, err := flushedTo(ctx, conn)
		if err != nil {
			return err
		}
		answered := time.Now()
		c.mu.Lock()
		c.shards.Waits().Flushed(position, asked, answered)
		wanted = leads()
		c.mu.Unlock()
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(flushesEvery):
		}
	}
	return nil
}

func flushedTo(ctx context.Context, conn *pgx.Conn) (entry.LSN, error) {
	var position string
	if err := conn.QueryRow(ctx, "SELECT pg_catalog.pg_current_wal_flush_lsn()::text").Scan(&position); err != nil {
		return 0, err
	}
	return pglogrepl.ParseLSN(position)
}

// DatabaseName implements shard.Database.
func (r *Region) DatabaseName(db entry.Database) string {
	if first := r.firstDatabase.Load(); db == 0 && first != nil {
		return *first
	}
	for _, further := range r.Databases() {
		if further.ID == db {
			return further.Name
		}
	}
	return ""
}

// NoteFailover implements routing.Shards.
func (r Routes) NoteFailover(f wait.Failover) { r.region.shards.NoteFailover(f) }

// noteBraked is streaming.Config.Braked.
func (r *Region) noteBraked(xids []uint64, from, to time.Time, paceOf string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.shards.Waits().Braked(xids, from, to, paceOf)
}
