package replay

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"
)

// A database whose clients ask for the current snapshot keeps the leader's last one, and the ids of the commits since. Both
// change in the transaction of the batch. See snapshots.sql in package catalog.

// takeSnapshot applies a message with entry.SnapshotPrefix. A repair need not undo one, because the next one replaces it.
func (a *applier) takeSnapshot(content []byte) error {
	if !a.s.notesMoves || a.touched != nil && a.touched.collecting {
		return nil
	}
	a.s.unasked = false
	a.snapshotSlots = append(a.snapshotSlots, a.slot)
	return a.pl.query("SELECT quorate.replay_snapshot($1, $2)", [][]byte{content, strconv.AppendUint(nil, a.slot, 10)}, expectation{anyRows: true})
}

// noteCommits stores the ids of a batch's commits, in the transaction that conn is about to commit. It leaves out those that have
// only sent a snapshot, because each noted commit asks for another snapshot.
func (s *Session) noteCommits(ctx context.Context, conn *pgx.Conn, batch []Transaction, snapshotSlots []uint64) error {
	if s.unasked || !s.notesMoves {
		return nil
	}
	var ids []uint64
	for i := range batch {
		if t := &batch[i]; t.Payload.Type.IsCommit() && !slices.Contains(snapshotSlots, t.Slot) {
			ids = append(ids, t.Payload.Header.Xid)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	const note = "SELECT NOT quorate.note_commits($1, $2::pg_catalog.numeric[], $3)"
	if err := conn.QueryRow(ctx, note, s.cfg.Shard, ids, batch[len(batch)-1].Slot).Scan(&s.unasked); err != nil {
		return fmt.Errorf("note the ids of the commits: %w", err)
	}
	return nil
}
