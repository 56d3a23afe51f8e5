package shard

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// emptyWithin is how long clients' locks may keep unlogged tables from being emptied. Their
// COMMIT may be waiting for the same step, because nothing is confirmed while a shard settles.
const emptyWithin = 2 * time.Second

// EmptyUnlogged empties the unlogged tables of a log that another region has led since this one
// did. It runs before replay goes on. shut reports that it had to shut clients out.
//
// Where a shard changes its log, replay of that entry does the same: see catalog.ReplayUnlogged.
func (se *Session) EmptyUnlogged(ctx context.Context) (shut bool, err error) {
	se.mu.Lock()
	// The database with which a cluster begins keeps its rows: no other region has led.
	due := se.shard.Apart() && !se.shard.NoForeignTermSinceOpen() && !se.view.lastForeign.IsZero()
	var spared []string
	for _, s := range se.set.running[1:] {
		if s.Apart() && s.NoForeignTermSinceOpen() {
			spared = append(spared, s.name)
		}
	}
	se.mu.Unlock()
	if !due {
		return false, nil
	}
	empty := func(within time.Duration) error {
		return se.inEachDatabase(ctx, func(ctx context.Context, _ entry.Database, conn *pgx.Conn) error {
			tables, err := catalog.EmptyUnlogged(ctx, conn, se.shard.name, spared, within)
			if tables > 0 {
				se.log.Info("unlogged tables emptied: another region takes their writes", "tables", tables)
			}
			return err
		})
	}
	if err := empty(emptyWithin); !errors.Is(err, catalog.ErrTableInUse) {
		return false, err
	}
	se.log.Warn("terminating all sessions: a client's lock keeps an unlogged table from being emptied")
	if err := se.conn.BlockClients(ctx, se.shard); err != nil {
		return true, err
	}
	return true, empty(0)
}

// openedElsewhere reports whether another region's entry in the log of a secondary shard begins
// its writes after an unfold or a join. Replay then empties the unlogged tables, which have rows where main is
// led. Earlier versions skipped such entries, so one may be read again after the writes came back.
func (se *Session) openedElsewhere(p *entry.Placement) bool {
	se.mu.Lock()
	defer se.mu.Unlock()
	return (p.Step == entry.Opened || p.Step == entry.Admitted) && se.shard.Apart() && !se.shard.NoForeignTermSinceOpen()
}
