package pgsession

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/ownname"
	"quorate/tick"
)

// TerminateOwn ends the sidecar's own sessions whose pid a query selects. It is a short form of Terminate.
func TerminateOwn(ctx context.Context, conn *pgconn.PgConn, of string, args ...string) (Sessions, error) {
	return Terminate(ctx, conn, Termination{Reason: ForSidecar, Of: of, Args: args, Caution: Never})
}

// Termination says which sessions Terminate ends, and why.
type Termination struct {
	Reason Reason
	// Of is a query whose column pid names the sessions. It runs again in the statement that sends the signals, so a
	// session that has ceased to match is spared. It must have no side effects.
	Of string
	// Args are the parameters of the query, as text. A replication connection takes none.
	Args []string
	// Spare is an optional condition on t, a row of pg_stat_get_activity. Such a session is found, but gets no signal.
	Spare string
	// Caution says when the Interrupter precedes the signal.
	Caution Caution
	// Wait is how long Terminate waits for the sessions to exit. It is no error if they take longer.
	Wait time.Duration
}

// Caution says which sessions may be in a COMMIT that no majority has: see Interrupter.
type Caution int

const (
	// IfWritten suspects the sessions whose transaction has written.
	IfWritten Caution = iota
	// Always is for sessions that may write and reach their COMMIT at any moment.
	Always
	// Never is for sessions whose commits no client can read or rely on, such as the sidecar's own.
	Never
)

// Session is a session that Terminate has found.
type Session struct {
	Name        string // see the constant Name
	PID         int
	Application string
	Terminated  bool // by this call, and not by an earlier one

	role, database string // OIDs; the database is empty if there is none
	wrote, client  bool
	spared         bool
}

// Sessions is the result of Terminate.
type Sessions []Session

// Terminated returns the sessions to which the call has sent their signal.
func (all Sessions) Terminated() Sessions {
	return all.where(func(s Session) bool { return s.Terminated })
}

// Names returns the name of each session.
func (all Sessions) Names() (names Names) {
	for _, s := range all {
		names = append(names, s.Name)
	}
	return names
}

func (all Sessions) where(keep func(Session) bool) Sessions {
	return slices.DeleteFunc(slices.Clone(all), func(s Session) bool { return !keep(s) })
}

// Terminate is the only way in which Quorate ends sessions. It signals none twice, and calls the Interrupter before it signals
// one that may be in COMMIT. It logs and counts each session of a client that it ends. It returns all sessions that
// match, also those that had their signal before, so a caller can repeat it until there are none. After an error the result
// still has those that are known to be terminated.
//
// conn is idle, and sees all sessions of the server. Until the signals are sent, Terminate reads no table beyond those of t.Of.
func Terminate(ctx context.Context, conn *pgconn.PgConn, t Termination) (Sessions, error) {
	found, err := t.run(ctx, conn, nil, false)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	if err := signals.forgetEnded(ctx, conn); err != nil {
		return nil, err
	}
	var terminated Sessions
	// Sessions that cannot be in COMMIT go first, so that they never see the rows of one that is.
	for _, suspects := range []bool{false, true} {
		chosen := signals.claim(found.where(func(s Session) bool { return !s.spared && t.suspects(s) == suspects }).Names())
		if len(chosen) == 0 {
			continue
		}
		found, err = t.signal(ctx, conn, chosen, suspects)
		if terminated = append(terminated, found.Terminated()...); err != nil {
			break
		}
	}
	report(ctx, conn, t.Reason, terminated.where(func(s Session) bool { return s.client }))
	names := terminated.Names()
	found = append(terminated, found.where(func(s Session) bool { return !names.Has(s.Name) })...)
	if err == nil && t.Wait > 0 {
		signalled := Signalled()
		err = awaitExit(ctx, conn, found.where(func(s Session) bool { return signalled.Has(s.Name) }).Names(), t.Wait)
	}
	return found, err
}

func (t Termination) suspects(s Session) bool {
	return t.Caution == Always || t.Caution == IfWritten && s.wrote
}

// signal terminates those of the claimed sessions that still match, and releases all claims.
func (t Termination) signal(ctx context.Context, conn *pgconn.PgConn, claimed Names, suspects bool) (Sessions, error) {
	done := func([]string) {}
	if suspects {
		done = interrupt()
	}
	found, err := t.run(ctx, conn, claimed, suspects || t.Caution == Never)
	sent := found.Terminated().Names()
	signals.release(claimed, sent)
	done(sent)
	return found, err
}

// isClient is a condition on a row of pg_stat_get_activity: the session works for a user. It finds the sidecar's role without a catalog.
const isClient = `usesysid IS NOT NULL AND backend_type NOT IN ('autovacuum worker', 'parallel worker')
	AND (` + ownname.Session + ` AND usesysid = (SELECT me.usesysid FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) me)) IS NOT TRUE`

// run lists the sessions that match, and terminates the claimed ones. Without writers, it passes over those that have written.
// The signal stands outside the WHERE clause, where it could be sent before the other conditions are checked.
func (t Termination) run(ctx context.Context, conn *pgconn.PgConn, claimed Names, writers bool) (found Sessions, err error) {
	query := fmt.Sprintf(`WITH matching AS MATERIALIZED (%s),
		listed AS MATERIALIZED (SELECT %s AS name, t.pid, t.application_name, t.usesysid, t.datid, t.backend_xid IS NOT NULL AS wrote, %s AS client, (%s) IS TRUE AS spared
			FROM pg_catalog.pg_stat_get_activity(NULL) t WHERE t.pid IN (SELECT m.pid FROM matching m) AND t.pid <> pg_catalog.pg_backend_pid())
		SELECT *, CASE WHEN name = ANY ('%s'::pg_catalog.text[]) AND NOT spared AND (%t OR NOT wrote) THEN pg_catalog.pg_terminate_backend(pid) END FROM listed`,
		t.Of, Name, isClient, cmp.Or(t.Spare, "false"), claimed.Array(), writers)
	rows, err := queryText(ctx, conn, query, t.Args)
	for _, row := range rows {
		is := func(column int) bool { return string(row[column]) == "t" }
		pid, _ := strconv.Atoi(string(row[1])) // the column is an integer, and never null
		found = append(found, Session{Name: string(row[0]), PID: pid, Application: string(row[2]), role: string(row[3]), database: string(row[4]),
			wrote: is(5), client: is(6), spared: is(7), Terminated: is(8)})
	}
	return found, err
}

// queryText returns the rows of the last statement. Without arguments it uses the simple protocol, which walsenders know too.
func queryText(ctx context.Context, conn *pgconn.PgConn, query string, args []string) ([][][]byte, error) {
	if len(args) == 0 {
		results, err := conn.Exec(ctx, query).ReadAll()
		if len(results) == 0 {
			return nil, err
		}
		return results[len(results)-1].Rows, err
	}
	values := make([][]byte, len(args))
	for i, arg := range args {
		values[i] = []byte(arg)
	}
	result := conn.ExecParams(ctx, query, values, nil, nil, nil).Read()
	return result.Rows, result.Err
}

// exitEvery is the interval at which awaitExit looks for the sessions.
const exitEvery = 5 * time.Millisecond

// awaitExit returns when the sessions have exited, or after within.
func awaitExit(ctx context.Context, conn *pgconn.PgConn, sessions Names, within time.Duration) error {
	query := "SELECT t.pid FROM pg_catalog.pg_stat_get_activity(NULL) t WHERE " + Name + " = ANY ('" + sessions.Array() + "'::pg_catalog.text[])"
	for begun := time.Now(); len(sessions) > 0 && time.Since(begun) < within; {
		if left, err := queryText(ctx, conn, query, nil); err != nil || len(left) == 0 {
			return err
		}
		if err := tick.Sleep(ctx, exitEvery); err != nil {
			return err
		}
	}
	return nil
}
