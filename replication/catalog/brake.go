package catalog

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// brakeTables is how many tables one transaction gives their brake. It holds a lock on each.
const brakeTables = 200

// BrakeState is what SteerBrake has found and done.
type BrakeState struct {
	On        bool
	Unflushed int64     // bytes of WAL
	Decoded   entry.LSN // how far the decoder has read
}

// SteerBrake applies the brake to some transactions for a second if hold is true, or if the decoder of a replication
// slot has more than some bytes of WAL to read. Otherwise it releases the brake. The order ends with the session.
func SteerBrake(ctx context.Context, conn *pgx.Conn, slot string, xids []uint64, undecodedBytesMax int64, hold bool) (state BrakeState, err error) {
	const query = `SELECT b.applied, (pg_current_wal_insert_lsn() - pg_current_wal_flush_lsn())::int8, b.decoded::text, quorate.name_writers($4),
			setval('quorate.brake', (1e6 * extract(epoch FROM clock_timestamp() + interval '1 s'))::int8, b.applied)
		FROM (SELECT $3 OR coalesce(pg_current_wal_insert_lsn() - max(s.sent_lsn) > $2::int8, false), coalesce(max(s.sent_lsn), '0/0')
			FROM pg_get_replication_slots() r JOIN pg_stat_get_wal_senders() s ON s.pid = r.active_pid WHERE r.slot_name = $1) b (applied, decoded)`
	if err := conn.QueryRow(ctx, query, slot, undecodedBytesMax, hold, xids).Scan(&state.On, &state.Unflushed, &state.Decoded, nil, nil); err != nil {
		return BrakeState{}, fmt.Errorf("set the brake: %w", err)
	}
	return state, nil
}

// ProcessesOf returns the database of a session, and the server processes that run some transactions.
func ProcessesOf(ctx context.Context, conn *pgx.Conn, xids []uint64) (database string, pids []int32, err error) {
	const query = `SELECT current_database(), ARRAY(SELECT a.pid FROM pg_stat_get_activity(NULL) a, unnest($1::int8[]) x WHERE a.backend_xid = x::text::xid8::xid ORDER BY 1)`
	if err := conn.QueryRow(ctx, query, xids).Scan(&database, &pids); err != nil {
		return "", nil, fmt.Errorf("find the processes of large transactions: %w", err)
	}
	return database, pids, nil
}

// ReleaseBrake lets all writers go on.
func ReleaseBrake(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "SELECT setval('quorate.brake', 1, false), quorate.name_writers('{}')")
	return err
}

// FitBrakes gives the tables the brake's trigger, or takes it away. It takes no lock that stops a reader or a writer, and
// leaves out the tables that are locked. It reports whether the database had the other setting, and how many tables are left.
func FitBrakes(ctx context.Context, conn *pgx.Conn, on bool) (switched bool, left int, err error) {
	const switchTemplate = `UPDATE pg_trigger SET tgenabled = CASE WHEN $1 THEN 'A' ELSE 'D' END::"char"
		WHERE tgrelid = 'quorate.brake_template'::regclass AND tgname = 'template' AND (tgenabled = 'A') <> $1`
	tag, err := conn.Exec(ctx, switchTemplate, on)
	if err != nil {
		return false, 0, fmt.Errorf("switch the brake: %w", err)
	}
	tables, err := misfitted(ctx, conn, on)
	if err != nil || len(tables) == 0 {
		return tag.RowsAffected() > 0, 0, err
	}
	for some := range slices.Chunk(tables, brakeTables) {
		if _, err := conn.Exec(ctx, "SELECT quorate.fit_brakes($1::text::oid[])", "{"+strings.Join(some, ",")+"}"); err != nil {
			return false, 0, fmt.Errorf("fit the brake: %w", err)
		}
	}
	tables, err = misfitted(ctx, conn, on)
	return tag.RowsAffected() > 0, len(tables), err
}

// misfitted returns the oids of the fenced tables that lack the brake or its event INSERT, or should not have it.
// With the brake off it follows the dependencies of the trigger's function, and so reads no other table.
// The first OFFSET 0 keeps the planner from the index on classid, by which it would read the rows of all triggers.
func misfitted(ctx context.Context, conn *pgx.Conn, on bool) ([]string, error) {
	query := `SELECT t.tgrelid::text FROM (SELECT d.classid, d.objid FROM pg_depend d
			WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = 'quorate_fence.brake()'::regprocedure OFFSET 0) d,
		LATERAL (SELECT t.tgrelid FROM pg_trigger t WHERE t.oid = d.objid AND t.tgname = 'quorate_brake' OFFSET 0) t
		WHERE d.classid = 'pg_trigger'::regclass`
	if on {
		query = `SELECT c.oid::text FROM pg_class c JOIN pg_trigger fence ON fence.tgrelid = c.oid AND fence.tgname = 'quorate_fence'
			WHERE c.relkind = 'r' AND EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = c.oid AND t.tgname = 'quorate_brake' AND t.tgtype & 4 <> 0) <> (c.relpersistence = 'p')`
	}
	rows, _ := conn.Query(ctx, query)
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("list the tables whose brake does not fit: %w", err)
	}
	return tables, nil
}
