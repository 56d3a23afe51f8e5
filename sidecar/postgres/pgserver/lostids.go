package pgserver

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// PassLostIDs takes transaction ids out of use that a server which has just started may have
// assigned before it crashed. It does not remember those whose WAL was not on disk, and would
// assign them again. Clients may know them: quorate.outcome would tell them of the later
// transaction. As a session's earlier transactions are on disk when it begins the next, about
// one id for each session can be lost. It returns when the server started.
//
// It does that once after each recovery. The crash of one backend leaves the postmaster running, so a
// recovery is known by its new checkpointer. A session that cannot see that process skips ids each time.
func (db *Server) PassLostIDs(ctx context.Context, conn *pgx.Conn) (started time.Time, err error) {
	var recovering bool
	var recovered time.Time
	if err := conn.QueryRow(ctx, `SELECT pg_postmaster_start_time(), pg_is_in_recovery(), coalesce(max(backend_start), now())
			FROM pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer'`).Scan(&started, &recovering, &recovered); err != nil {
		return started, err
	}
	if recovering { // it assigns none, and Check refuses it
		return started, nil
	}
	if db.passed.Load() == recovered.UnixMicro() {
		return started, nil
	}
	tx, err := conn.Begin(ctx)
	if err == nil {
		_, err = tx.Exec(ctx, passIDs)
		if undone := tx.Rollback(ctx); err == nil { // with it all of them count as aborted
			err = undone
		}
	}
	if err != nil {
		return started, fmt.Errorf("take lost transaction ids out of use: %w", err)
	}
	db.passed.Store(recovered.UnixMicro())
	return started, nil
}

// passIDs gives an id to each of many subtransactions.
const passIDs = `DO $$ BEGIN
	FOR i IN 1..2 * pg_catalog.current_setting('max_connections')::int LOOP
		BEGIN
			PERFORM pg_catalog.pg_logical_emit_message(true, 'quorate.local', '');
		EXCEPTION WHEN division_by_zero THEN
			NULL;
		END;
	END LOOP;
END $$`
