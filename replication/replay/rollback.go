package replay

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// From PostgreSQL 16 on, a transaction that has set its position moves the origin even if it is
// rolled back. That happens if the server ends the session, or refuses the COMMIT, after the position
// was set, and replay would then skip the batch. So each batch first notes its transaction with
// quorate.note_move, and every reader of the origin asks whether that transaction has committed.

// committedProgress returns the progress of an origin without a move that has not committed. noted
// is false in a database without Quorate's schema, or with an older one: nothing is known there.
func committedProgress(ctx context.Context, conn *pgx.Conn, progress uint64) (slot uint64, noted bool, err error) {
	err = conn.QueryRow(ctx, "SELECT to_regprocedure('quorate.committed_progress(pg_lsn)') IS NOT NULL").Scan(&noted)
	if err == nil && !noted {
		return progress, false, nil
	}
	var lsn *string
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT quorate.committed_progress($1::text::pg_lsn)::text", pglogrepl.LSN(progress).String()).Scan(&lsn)
	}
	if err != nil {
		return 0, false, fmt.Errorf("find out whether the last batch of replay was committed: %w", err)
	}
	slot, err = parseSlot(lsn)
	return slot, true, err
}

// takeBackRollback moves the origin back if a rollback has advanced it, and returns its progress.
// conn holds the origin, so the session that has moved it is gone.
func (s *Session) takeBackRollback(ctx context.Context, conn *pgx.Conn, progress uint64) (committed uint64, err error) {
	if committed, s.notesMoves, err = committedProgress(ctx, conn, progress); err != nil || committed == progress {
		return committed, err
	}
	s.cfg.Logger.Warn("a batch was rolled back after it had moved the position of replay: applying it again", "position", progress, "committed", committed)
	// Nobody can advance an origin that a session holds. If this step is lost in a crash, the note is still there.
	_, err = conn.Exec(ctx, "SELECT pg_replication_origin_session_reset()")
	if err == nil {
		_, err = conn.Exec(ctx, "SELECT pg_replication_origin_advance($1, $2::text::pg_lsn)", s.cfg.Origin, pglogrepl.LSN(committed).String())
	}
	if err != nil {
		return 0, fmt.Errorf("move replication origin %q back to slot %d: %w", s.cfg.Origin, committed, err)
	}
	return s.setup(ctx, conn)
}
