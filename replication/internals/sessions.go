package internals

import (
	"context"
	"errors"
	"fmt"

	"quorate/replication/catalog"
	"quorate/replication/globals"
	"quorate/replication/sequence"
	"quorate/replication/xid"
)

// The probes whose failure makes the sidecar work in another way.
const (
	SnapshotFile = "snapshot_file"
	WALCatalogs  = "wal_catalogs"
	WALSequences = "wal_sequences"
)

// The probes that Try does not run. The first two need a COMMIT that waits, which only the sidecar can
// bring about. TryDecoding runs the third.
const (
	CancelWarning  = "cancel_warning"
	WaitingCommit  = "waiting_commit"
	RenamedSchemas = "renamed_schemas"
)

var laterProbes = []string{CancelWarning, WaitingCommit, RenamedSchemas}

// sessionProbes are those that need several sessions, or the sidecar's own code.
var sessionProbes = []probe{
	{"next_xid", Replication, tryNextXid},
	{SnapshotFile, Roles, trySnapshotFile},
	{WALCatalogs, Roles, func(ctx context.Context, s *sessions) error { return globals.ProbeWatcher(ctx, s.first, s.second) }},
	{WALSequences, FastSequences, func(ctx context.Context, s *sessions) error {
		if err := s.begin(ctx); err != nil {
			return err
		}
		return sequence.ProbeWAL(ctx, s.second, s.first)
	}},
}

// takeXid begins a transaction in the third session and gives it an id.
func (s *sessions) takeXid(ctx context.Context) (id uint64, err error) {
	if _, err := s.third.Exec(ctx, "BEGIN"); err != nil {
		return 0, err
	}
	err = s.third.QueryRow(ctx, "SELECT pg_current_xact_id()::text::bigint").Scan(&id)
	return id, err
}

// tryNextXid tries that xid.Next counts a transaction that is still open, and no id that is unused.
func tryNextXid(ctx context.Context, s *sessions) error {
	open, err := s.takeXid(ctx)
	if err != nil {
		return err
	}
	next, err := xid.Next(ctx, s.first)
	if err != nil {
		return err
	}
	if err := s.rollBack(ctx); err != nil {
		return err
	}
	later, err := s.takeXid(ctx)
	if err == nil && (next <= open || next > later) {
		err = fmt.Errorf("age() gives %d as the next transaction id, between the transactions %d and %d", next, open, later)
	}
	return err
}

// trySnapshotFile tries that an edited snapshot includes the transaction that was taken off its
// list, and that it leaves the subtransactions of other ones alone.
func trySnapshotFile(ctx context.Context, s *sessions) error {
	committed := &catalog.Committed{Exporter: s.first, Importer: s.second}
	// This transaction is still open. It has no rows, so nobody can take them for aborted.
	open, err := s.takeXid(ctx)
	if err != nil {
		return err
	}
	if err := committed.Include(ctx, []uint64{open}); err != nil {
		return err
	}
	const visible = "SELECT pg_visible_in_snapshot($1::bigint::text::xid8, pg_current_snapshot())"
	var before, after bool
	if err := errors.Join(s.first.QueryRow(ctx, visible, open).Scan(&before), s.second.QueryRow(ctx, visible, open).Scan(&after)); err != nil {
		return err
	}
	if before || !after {
		return errors.New("an imported snapshot is not the one that its file describes")
	}
	if err := s.rollBack(ctx); err != nil {
		return err
	}

	// A reader that missed the overflow would mark the row of this subtransaction as aborted. The
	// index keeps it away from the rows of other sessions.
	const row = "SELECT count(*) FROM pg_description WHERE objoid = 0 AND classoid = 0 AND objsubid = 0"
	if _, err := s.third.Exec(ctx, "BEGIN; SAVEPOINT below; INSERT INTO pg_description VALUES (0, 0, 0, 'a probe of Quorate')"); err != nil {
		return err
	}
	if err := committed.Include(ctx, nil); err != nil {
		return err
	}
	if _, err := s.second.Exec(ctx, "SET LOCAL enable_seqscan = off"); err != nil {
		return err
	}
	var read, kept int
	if err := errors.Join(s.second.QueryRow(ctx, row).Scan(&read), s.third.QueryRow(ctx, row).Scan(&kept)); err != nil {
		return err
	}
	if read != 0 || kept != 1 {
		return errors.New("an edited snapshot does not treat the subtransactions of open transactions as running")
	}
	return nil
}
