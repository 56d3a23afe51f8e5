package replay

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// The second column says whether the commit will write a record at all; without one the
// position does not move.
const (
	positionSQL       = "SELECT pg_replication_origin_xact_setup($1::pg_lsn, $2::timestamptz), pg_current_xact_id_if_assigned()::text"
	forcedPositionSQL = "SELECT pg_replication_origin_xact_setup($1::pg_lsn, $2::timestamptz), pg_current_xact_id()::text"
	// notedPositionSQL is for a database with Quorate's schema: see committedProgress.
	notedPositionSQL = "SELECT quorate.set_progress($1::pg_lsn, $2::timestamptz), xid FROM quorate.note_move($1::pg_lsn, $3) xid"
	// The origin of a shared connection only marks what was replayed, and has the time.
	sharedPositionSQL = "SELECT quorate.set_progress('0/0', $1::timestamptz), quorate.move_position($2, $3, $4, $5)"
)

// moving returns the statement that moves the position to a slot, and its parameters.
func (s *Session) moving(slot uint64, at time.Time, force bool) (string, [][]byte) {
	committed := []byte(at.UTC().Format("2006-01-02 15:04:05.999999+00"))
	if s.cfg.Shared != nil {
		return sharedPositionSQL, [][]byte{committed, []byte(s.cfg.Origin), strconv.AppendUint(nil, s.progress.Load(), 10),
			strconv.AppendUint(nil, slot, 10), strconv.AppendBool(nil, force)}
	}
	params := [][]byte{[]byte(pglogrepl.LSN(slot).String()), committed}
	switch {
	case s.notesMoves:
		return notedPositionSQL, append(params, strconv.AppendBool(nil, force))
	case force:
		return forcedPositionSQL, params
	}
	return positionSQL, params
}

// Progress reads the slot of main's origin from any session; 0 if there is no such origin
// or no progress. With flush it first flushes the commit that set it; without, that
// commit may not be on disk yet.
func Progress(ctx context.Context, conn *pgx.Conn, origin string, flush bool) (uint64, error) {
	slot, err := originProgress(ctx, conn, origin, flush)
	if err != nil {
		return 0, err
	}
	slot, _, err = committedProgress(ctx, conn, slot)
	return slot, err
}

func originProgress(ctx context.Context, conn *pgx.Conn, origin string, flush bool) (uint64, error) {
	var lsn *string
	const q = `SELECT CASE WHEN pg_replication_origin_oid($1) IS NOT NULL THEN pg_replication_origin_progress($1, $2)::text END`
	if err := conn.QueryRow(ctx, q, origin, flush).Scan(&lsn); err != nil {
		return 0, fmt.Errorf("progress of replication origin %q: %w", origin, err)
	}
	return parseSlot(lsn)
}

// locate returns where a session of a Shared stands. No other session can move that position: a session of an
// earlier process would still hold the origin of a connection.
func (s *Session) locate(ctx context.Context) (uint64, error) {
	if s.cfg.Aside != nil {
		took, err := s.cfg.Aside.takeFree(ctx, s)
		if err != nil {
			return 0, err
		}
		if took {
			s.end()
		}
	}
	if err := s.cfg.Shared.take(ctx, s); err != nil {
		return 0, err
	}
	defer s.end()
	slot, err := s.locateIn(ctx)
	if err != nil {
		s.drop()
		return 0, fmt.Errorf("read position %q: %w", s.cfg.Origin, err)
	}
	return slot, nil
}

func (s *Session) locateIn(ctx context.Context) (uint64, error) {
	var slot int64
	var former bool
	const q = `SELECT p.slot, pg_replication_origin_oid(p.name) IS NOT NULL FROM quorate.position p WHERE p.name = $1`
	err := s.conn.QueryRow(ctx, q, s.cfg.Origin).Scan(&slot, &former)
	if errors.Is(err, pgx.ErrNoRows) {
		if err := s.takeOver(ctx); err != nil {
			return 0, err
		}
		err = s.conn.QueryRow(ctx, q, s.cfg.Origin).Scan(&slot, &former)
	}
	if err != nil {
		return 0, err
	}
	if former { // a crash came between the two steps of takeOver
		if _, err := s.conn.Exec(ctx, "SELECT pg_replication_origin_drop($1)", s.cfg.Origin); err != nil {
			return 0, fmt.Errorf("drop the replication origin that had the position: %w", err)
		}
	}
	// Flush the commit that set it, so that the session starts from a durable state.
	if _, err := s.conn.Exec(ctx, "SELECT pg_replication_origin_session_progress(true)"); err != nil {
		return 0, err
	}
	return uint64(slot), nil
}

// takeOver makes the row of a position. An earlier version kept the position in a replication origin of the same
// name. That origin is held meanwhile, so nothing can move it any more, and the row is on disk before the origin
// goes.
func (s *Session) takeOver(ctx context.Context) error {
	var kept bool
	if err := s.conn.QueryRow(ctx, "SELECT pg_replication_origin_oid($1) IS NOT NULL", s.cfg.Origin).Scan(&kept); err != nil {
		return err
	}
	const insert = "INSERT INTO quorate.position (name, slot) VALUES ($1, $2)"
	if !kept {
		_, err := s.conn.Exec(ctx, insert, s.cfg.Origin, 0)
		return err
	}
	settings := s.cfg.settings()
	settings["synchronous_commit"] = "local"
	conn, err := s.cfg.open(ctx, "", settings)
	if err != nil {
		return fmt.Errorf("connect to the local database: %w", err)
	}
	defer pgsession.Close(conn)
	progress, err := s.setup(ctx, conn)
	if err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, insert, s.cfg.Origin, int64(progress)); err != nil {
		return fmt.Errorf("take over slot %d from the replication origin: %w", progress, err)
	}
	s.cfg.Logger.Info("position taken over from the replication origin", "name", s.cfg.Origin, "slot", progress)
	_, err = conn.Exec(ctx, "SELECT pg_replication_origin_session_reset()")
	return err
}

// flushedRow reads the row of a position, and flushes the last commits of the connections:
// what is visible was committed before them.
func (s *Session) flushedRow(ctx context.Context, conn *pgx.Conn) (uint64, error) {
	var slot int64
	if err := conn.QueryRow(ctx, "SELECT slot FROM quorate.position WHERE name = $1", s.cfg.Origin).Scan(&slot); err != nil {
		return 0, fmt.Errorf("replay: read position %q: %w", s.cfg.Origin, err)
	}
	for _, c := range []*Shared{s.cfg.Shared, s.cfg.Aside} {
		if c == nil {
			continue
		}
		if _, err := originProgress(ctx, conn, c.holder.cfg.Origin, true); err != nil {
			return 0, fmt.Errorf("replay: %w", err)
		}
	}
	return uint64(slot), nil
}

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
