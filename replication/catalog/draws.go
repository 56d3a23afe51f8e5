package catalog

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/tick"
)

// drawing is a condition on a session, see endSessions: its transaction has called
// nextval or setval. Both keep their lock until the end of the transaction, which is
// after its COMMIT was confirmed. But so does a read of pg_sequences. A transaction that has entered
// a shard is left to the check at its COMMIT, which tells the two apart: see draws.sql.
func drawing(of Schemas) string {
	return fmt.Sprintf(`a.backend_xid IS NOT NULL AND EXISTS (SELECT FROM %s AND l.pid = a.pid) AND NOT %s`, drawn(of), hasEntered)
}

// hasEntered is a condition on a session: its transaction has entered a shard beside others.
var hasEntered = fmt.Sprintf("EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.locktype = 'advisory' AND l.classid = %d)", enteredLocks)

func drawn(of Schemas) string {
	return `pg_locks l JOIN pg_class c ON c.oid = l.relation WHERE l.granted AND l.mode = 'RowExclusiveLock'
	AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND ` + sequenceIn(of)
}

// sequenceIn is a condition on pg_class c: it is a sequence of the application in one of some schemas.
func sequenceIn(of Schemas) string {
	var which strings.Builder
	which.WriteString(`c.relkind = 'S' AND c.relpersistence <> 't' AND c.relnamespace <> 'quorate'::regnamespace`)
	for operator, names := range map[string][]string{"IN": of.Only, "NOT IN": of.Except} {
		if len(names) == 0 {
			continue
		}
		quoted := make([]string, len(names))
		for i, name := range names {
			quoted[i] = sqltext.Literal(name)
		}
		fmt.Fprintf(&which, ` AND (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace) %s (%s)`, operator, strings.Join(quoted, ", "))
	}
	return which.String()
}

// Schemas selects objects by their schema; the zero value selects all.
type Schemas struct{ Only, Except []string }

// Has reports whether a schema is selected.
func (s Schemas) Has(schema string) bool {
	return (len(s.Only) == 0 || slices.Contains(s.Only, schema)) && !slices.Contains(s.Except, schema)
}

// EndDraws terminates the sessions that have called nextval and whose COMMIT has not
// returned yet. It returns their number once they are gone. It is used where the region
// does not lead: the leader hands out the same values, and no trigger can refuse
// nextval.
func EndDraws(ctx context.Context, conn *pgx.Conn, of Schemas) (int, error) {
	fail := func(err error) error {
		return fmt.Errorf("terminate sessions that call nextval where the region does not lead: %w", err)
	}
	// Usually only replay has a transaction id here, which is quick to check.
	var writers bool
	err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL)
		WHERE backend_xid IS NOT NULL AND pid <> pg_backend_pid() AND (`+ownname.Session+` AND pg_get_userbyid(usesysid) = session_user) IS NOT TRUE)`).Scan(&writers)
	if err != nil {
		return 0, fail(err)
	}
	if !writers {
		return 0, nil
	}
	var sequences []uint32
	var pids string
	err = conn.QueryRow(ctx, `SELECT array_agg(DISTINCT c.oid), coalesce(string_agg(DISTINCT l.pid::text, ', '), '') FROM `+drawn(of)+
		` AND l.pid IN (SELECT s.pid FROM (`+candidates+drawing(of)+`) s)`, conn.Config().Database).Scan(&sequences, &pids)
	if err != nil {
		return 0, fail(err)
	}
	if len(sequences) == 0 {
		return 0, nil
	}
	// The first of 32 values wrote a WAL record for all of them. The next session would
	// get the others without a record, unnoticed, so reset the sequences. That comes first,
	// because a client may call nextval again as soon as it sees that its session has ended,
	// and is repeated for sessions that called it meanwhile. For the same reason, a session
	// that draws after the reset is left to the next call. Its COMMIT waits until then.
	if err := resetLogged(ctx, conn, sequences); err != nil {
		return 0, fail(err)
	}
	ended, err := endSessions(ctx, conn, pgsession.ForNextval, conn.Config().Database, drawing(of)+" AND a.pid IN ("+pids+")")
	if err != nil || ended == 0 {
		return ended, err
	}
	if err := resetLogged(ctx, conn, sequences); err != nil {
		return ended, fail(err)
	}
	return ended, nil
}

// AwaitRunningStatements returns when the statements that clients are running now have ended or
// wait in COMMIT, or after within.
func AwaitRunningStatements(ctx context.Context, conn *pgx.Conn, within time.Duration) error {
	var since *time.Time // by the server's clock
	for begun := time.Now(); time.Since(begun) < within; {
		var running bool
		err := conn.QueryRow(ctx, `SELECT coalesce($1, now()), EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend'
			AND state = 'active' AND query_start < coalesce($1, now()) AND wait_event IS DISTINCT FROM 'SyncRep' AND pid <> pg_backend_pid()
			AND (`+ownname.Session+` AND usename = session_user) IS NOT TRUE)`, since).Scan(&since, &running)
		if err != nil {
			return fmt.Errorf("wait for running statements: %w", err)
		}
		if !running {
			break
		}
		if err := tick.Sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// UseUpDrawn skips the values that some sequences would hand out without a WAL record, and names
// those that had any. Where the region does not lead, such values are left by a nextval that
// EndDraws has missed, for example in a transaction that was rolled back. It sets no sequence back.
func UseUpDrawn(ctx context.Context, conn *pgx.Conn, sequences []uint32) (names []string, err error) {
	const perTransaction = 200 // each takes a lock
	for part := range slices.Chunk(sequences, perTransaction) {
		var drawn []string
		err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT quorate.use_up_drawn($1))", part).Scan(&drawn)
		if err != nil {
			return names, fmt.Errorf("skip sequence values that were fetched where the region does not lead: %w", err)
		}
		names = append(names, drawn...)
	}
	return names, nil
}

// resetLogged makes the next call of nextval write a WAL record for each of the sequences.
func resetLogged(ctx context.Context, conn *pgx.Conn, sequences []uint32) error {
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		// Replay may be waiting to alter a sequence until a session that draws from it has
		// ended. Nothing gets past it, so a session in EndDraws would wait for itself.
		if _, err := tx.Exec(ctx, "SET LOCAL lock_timeout = '20ms'"); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.note_stray()"); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, `SELECT setval(o::regclass, pg_sequence_last_value(o)) FROM unnest($1::oid[]) o WHERE pg_sequence_last_value(o) IS NOT NULL`, sequences)
		return err
	})
	if IsLocked(err) {
		return nil
	}
	return err
}
