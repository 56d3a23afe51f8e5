// Package xid reads a server's counter of transaction ids, and moves it forward.
//
// PostgreSQL has no command for that, so ids are used up by transactions that change nothing. Each id writes one record
// to the WAL, and waits for no disk and no standby. The transactions commit, because monitoring takes rollbacks for errors.
// All ids here include the epoch, as xid8 does.
//
// What is always true:
//
//   - Advance leaves the counter at its goal, not beyond, unless other sessions take ids too. So
//     two servers that follow each other do not drive each other up.
//   - Advance commits no id below LostBelow.
//   - Advance takes no id while a database is so old that wraparound would come near.
//
// The counter belongs to the server, so the connection may be to any of its databases.
package xid

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// A snapshot's xmax follows the last transaction that has ended. age adds those that began later,
// and takes no id itself.
const askNext = `SELECT x::text::bigint + age(x::xid) FROM pg_snapshot_xmax(pg_current_snapshot()) x`

// Next returns the id that the server assigns next.
func Next(ctx context.Context, conn *pgx.Conn) (next uint64, err error) {
	if err := conn.QueryRow(ctx, askNext).Scan(&next); err != nil {
		return 0, fmt.Errorf("read the next transaction id: %w", err)
	}
	return next, nil
}

// PrepareWatch readies a superuser's session for Watch, whose statements would fill the log of slow ones.
func PrepareWatch(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, "SET log_min_duration_statement = -1; SET log_min_duration_sample = -1"); err != nil {
		return fmt.Errorf("prepare the session that watches the transaction ids: %w", err)
	}
	return nil
}

// age keeps its answer for a transaction, so each look has its own. None holds a snapshot for longer than a pause.
const watch = `DO $$ -- Quorate sleeps here until clients take transaction ids.
DECLARE x xid8; slept text;
BEGIN
	FOR look IN 1..%d LOOP
		slept := pg_sleep(%g);
		COMMIT;
		x := pg_snapshot_xmax(pg_current_snapshot());
		EXIT WHEN x::text::bigint + age(x::xid) > %d;
	END LOOP;
END $$`

// Watch has the server look at its counter at an interval, which costs a fraction of a query each time. It
// returns when the counter has passed limit, or else after the given time.
func Watch(ctx context.Context, conn *pgx.Conn, limit uint64, every, most time.Duration) error {
	if _, err := conn.Exec(ctx, fmt.Sprintf(watch, most/every, every.Seconds(), limit)); err != nil {
		return fmt.Errorf("watch the transaction ids: %w", err)
	}
	return nil
}

// AgeError says that no id is used up until VACUUM has frozen a database.
type AgeError struct {
	Database string
	Age      int64 // in transactions
}

func (e *AgeError) Error() string {
	return fmt.Sprintf("database %q was last frozen %d transactions ago, which is too near to wraparound", e.Database, e.Age)
}

// Autovacuum starts on a database at autovacuum_freeze_max_age, and gets 800 million ids of time.
// PostgreSQL stops assigning ids at 2 144 million.
const askOldest = `SELECT datname, age(datfrozenxid), least(current_setting('autovacuum_freeze_max_age')::bigint + 800000000, 2050000000)
	FROM pg_database ORDER BY 2 DESC LIMIT 1`

// StepMax is how many ids one call of Advance uses up at most: less than 0.1 s of work.
const StepMax = 8192

// LostBelow returns, for a new session, the end of the ids that a crash of its server may have lost. Clients may know such
// an id, and would take a later commit under it for their own. A crash loses about one for each session, or more
// if commits do not wait for the disk.
func LostBelow(ctx context.Context, conn *pgx.Conn) (end uint64, err error) {
	if err := conn.QueryRow(ctx, "SELECT ("+askNext+") + 2 * current_setting('max_connections')::int").Scan(&end); err != nil {
		return 0, fmt.Errorf("read the next transaction id: %w", err)
	}
	return end, nil
}

// The two ways to use up ids. Their arguments are the last id, and the command that ends a transaction.
const (
	// byTransactions has a transaction for each id, whose record leaves the server idle: see wal.ChangesNothing.
	byTransactions = `DO $$ BEGIN WHILE pg_current_xact_id() < '%d' LOOP %[2]s; END LOOP; %[2]s; END $$`
	// bySubtransactions gives all ids but one to subtransactions that are rolled back, which no statistics count. A crash loses
	// many ids if commits do not wait, and this leaves them aborted. Its records look like a change of the catalogs, so
	// it is only for steps of more than fewMax ids, and only for nearCrash ids beyond LostBelow.
	bySubtransactions = `DO $$ BEGIN
		SET LOCAL synchronous_commit = off;
		DECLARE
			needed CONSTANT int := %d - pg_current_xact_id()::text::bigint;
		BEGIN
			FOR id IN 2..needed LOOP -- the block around the loop takes the first
				BEGIN PERFORM pg_logical_emit_message(true, 'quorate.local', ''); EXCEPTION WHEN division_by_zero THEN NULL; END;
			END LOOP;
			IF needed = 1 THEN PERFORM pg_logical_emit_message(true, 'quorate.local', ''); END IF;
			RAISE division_by_zero;
		EXCEPTION WHEN division_by_zero THEN NULL;
		END;
		%s;
	END $$`
	fewMax    = 64
	nearCrash = 4 * StepMax
)

// Advance moves the counter towards goal by at most StepMax, and returns the id that the server
// assigns next. lostBelow is at least what LostBelow has returned for the session.
func Advance(ctx context.Context, conn *pgx.Conn, goal, lostBelow uint64) (next uint64, err error) {
	if next, err = Next(ctx, conn); err != nil || next >= goal {
		return next, err
	}
	var oldest AgeError
	var ageMax int64
	if err := conn.QueryRow(ctx, askOldest).Scan(&oldest.Database, &oldest.Age, &ageMax); err != nil {
		return next, fmt.Errorf("read the ages of the databases: %w", err)
	}
	if oldest.Age >= ageMax {
		return next, &oldest
	}
	goal = min(goal, next+StepMax)
	useUp, end := byTransactions, "COMMIT"
	if goal-next > fewMax && next < lostBelow+nearCrash {
		useUp = bySubtransactions
	}
	if next < lostBelow {
		end = "ROLLBACK"
	}
	if _, err := conn.Exec(ctx, fmt.Sprintf(useUp, goal-1, end)); err != nil {
		return next, fmt.Errorf("use up transaction ids: %w", err)
	}
	return goal, nil
}
