package catalog

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	approachWithin = 500 * time.Millisecond // how long writers of a table may wait for its fence
	approachTables = 1000                   // in a transaction, which holds a lock on each
)

// Approach prepares a database that clients write to for Install, which then needs no locks on
// their tables: while such a lock waits for one long transaction, all writers wait. Each table
// gets its trigger by itself, as soon as nobody writes to the table, and until Install the
// trigger lets everybody pass. Approach returns how many tables are still without one, and is
// to be repeated until there is none.
//
// It also opens a database again that Install has closed to clients, if no incarnation has
// begun.
func Approach(ctx context.Context, conn *pgx.Conn) (left int, err error) {
	if err := Prepare(ctx, conn); err != nil {
		return 0, err
	}
	if err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, letPass)
		return err
	}); err != nil {
		return 0, fmt.Errorf("create a fence that lets everybody pass: %w", err)
	}
	// First those that nobody writes to, many at a time, because that waits for no lock.
	for _, step := range []struct {
		tables int
		wait   string
	}{{approachTables, "NOWAIT"}, {1, ""}} {
		tables, err := unfenced(ctx, conn)
		if err != nil {
			return 0, err
		}
		for some := range slices.Chunk(tables, step.tables) {
			if err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, fmt.Sprintf(protectSome, approachWithin.Milliseconds(), strings.Join(some, ","), step.wait))
				return err
			}); err != nil {
				return 0, fmt.Errorf("fence the tables: %w", err)
			}
		}
	}
	tables, err := unfenced(ctx, conn)
	return len(tables), err
}

// unfenced returns the oids of the tables without a fence.
func unfenced(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	rows, err := conn.Query(ctx, "SELECT relation::oid::text FROM quorate.unfenced")
	if err != nil {
		return nil, fmt.Errorf("list the tables without a fence: %w", err)
	}
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("list the tables without a fence: %w", err)
	}
	return tables, nil
}

// letPass creates the trigger function that is there before that of quorate.make_fence. Its
// query takes the lock by which Install waits for those who have passed. Writers that had to
// wait for Install find quorate.pass, also with an old snapshot, and are refused.
const letPass = `DROP FUNCTION IF EXISTS quorate.pass(text, oid);
CREATE OR REPLACE FUNCTION quorate_fence.fence() RETURNS trigger LANGUAGE plpgsql AS $fence$
BEGIN
    PERFORM FROM quorate.open_view;
    IF pg_catalog.to_regprocedure('quorate.pass(text, oid)') IS NOT NULL THEN
        PERFORM quorate.refuse(quorate.shard(), TG_OP);
    END IF;
    RETURN NEW;
END
$fence$`

// protectSome gives a fence to those of some tables whose lock it gets. The first lock stops no
// writer while it waits for a VACUUM, and waiting for deadlock_timeout cancels autovacuum.
const protectSome = `DO $$ DECLARE
    relation regclass;
BEGIN
    SET LOCAL lock_timeout = %[1]d;
    SET LOCAL deadlock_timeout = 50;
    FOR relation IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY ('{%[2]s}'::oid[]) LOOP
        BEGIN
            EXECUTE format('LOCK TABLE ONLY %%s IN SHARE UPDATE EXCLUSIVE MODE %[3]s', relation);
            EXECUTE format('LOCK TABLE ONLY %%s IN SHARE ROW EXCLUSIVE MODE %[3]s', relation);
            PERFORM quorate.protect(relation);
        EXCEPTION WHEN lock_not_available OR deadlock_detected OR undefined_table THEN
            NULL;
        END;
    END LOOP;
END $$`

// awaitWriters waits for the clients that have passed the fence of Approach, and keeps others
// from passing it.
func awaitWriters(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, "LOCK TABLE quorate.open IN ACCESS EXCLUSIVE MODE"); err != nil {
		return fmt.Errorf("wait for writers: %w", err)
	}
	return nil
}
