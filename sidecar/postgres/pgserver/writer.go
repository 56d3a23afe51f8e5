package pgserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/replication/pgsession"
)

// Writer is a client's session with an open transaction that has written.
type Writer struct {
	PID         int32
	Xid         uint32 // of its transaction
	User        string
	Application string
	State       string
	Open        time.Duration // how long its transaction has been open
	Query       time.Duration // since its last query began
}

func (k *Writer) String() string {
	return fmt.Sprintf("the log cannot be truncated: session %d of user %s (application %q, %s) keeps a transaction open that has written, for %v now; its last query began %v ago. Let it finish, or run SELECT pg_terminate_backend(%d)",
		k.PID, k.User, k.Application, k.State, k.Open.Round(time.Second), k.Query.Round(time.Second), k.PID)
}

// HoldsUpSetUp says that the beginning with a database that clients use waits for the session.
func (k *Writer) HoldsUpSetUp() (text, fix string) {
	if k == nil {
		return "", ""
	}
	return fmt.Sprintf("the region can begin with this database when session %d of user %s (application %q, %s) has ended its transaction, which has been open for %v", k.PID, k.User, k.Application, k.State, k.Open.Round(time.Second)),
		fmt.Sprintf("SELECT pg_terminate_backend(%d);", k.PID)
}

// HoldsUpCopy says that another region's repair or seeding waits for the session.
func (k *Writer) HoldsUpCopy() (text, fix string) {
	return fmt.Sprintf("another region can be repaired or seeded when session %d of user %s (application %q, %s) has ended its transaction, which has been open for %v", k.PID, k.User, k.Application, k.State, k.Open.Round(time.Second)),
		fmt.Sprintf("SELECT pg_terminate_backend(%d);", k.PID)
}

// OldestWriter returns the client with the oldest transaction that has written, in any
// database, because decoding waits for all of them. It returns nil if none has been
// open for longer than the given time, or if that client waits in COMMIT: to end it then
// would only leave it in doubt of the outcome.
func OldestWriter(ctx context.Context, conn *pgx.Conn, longer time.Duration) (*Writer, error) {
	return findWriter(ctx, conn, longer, 0)
}

// WriterOf is OldestWriter for the client that runs a transaction.
func WriterOf(ctx context.Context, conn *pgx.Conn, xid uint32) (*Writer, error) {
	return findWriter(ctx, conn, 0, xid)
}

// ProcessOfTransaction returns the process that runs a transaction, or waits in its COMMIT; 0 if there is none.
func (db *Server) ProcessOfTransaction(ctx context.Context, xid uint32) (pid uint32, err error) {
	err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE backend_xid::text::bigint = $1", int64(xid)).Scan(&pid)
	})
	return pid, err
}

// WriterAwaitedBy is OldestWriter for the client whose transaction another process waits for.
func WriterAwaitedBy(ctx context.Context, conn *pgx.Conn, pid uint32) (*Writer, error) {
	var xid uint32
	err := conn.QueryRow(ctx, "SELECT coalesce(max(transactionid::text::bigint), 0) FROM pg_locks WHERE pid = $1 AND NOT granted", int64(pid)).Scan(&xid)
	if err != nil || xid == 0 {
		return nil, err
	}
	return WriterOf(ctx, conn, xid)
}

func findWriter(ctx context.Context, conn *pgx.Conn, longer time.Duration, xid uint32) (*Writer, error) {
	k := &Writer{}
	var open, query float64
	var committed bool
	err := conn.QueryRow(ctx, `SELECT pid, backend_xid::text::bigint, coalesce(usename, ''), application_name, coalesce(state, ''),
			extract(epoch FROM clock_timestamp() - xact_start)::float8, extract(epoch FROM clock_timestamp() - query_start)::float8,
			wait_event IS NOT DISTINCT FROM 'SyncRep'
		FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND backend_type = 'client backend' AND (`+ownname.Session+` AND usename = session_user) IS NOT TRUE
			AND xact_start < clock_timestamp() - $1::float8 * interval '1 second' AND $2::bigint IN (0, backend_xid::text::bigint)
		ORDER BY age(backend_xid) DESC LIMIT 1`, longer.Seconds(), int64(xid)).Scan(&k.PID, &k.Xid, &k.User, &k.Application, &k.State, &open, &query, &committed)
	if errors.Is(err, pgx.ErrNoRows) || err == nil && committed {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find the session of an open transaction: %w", err)
	}
	k.Open, k.Query = time.Duration(open*float64(time.Second)), time.Duration(query*float64(time.Second))
	return k, nil
}

// End terminates the session, unless its transaction has ended or waits in COMMIT.
func (k *Writer) End(ctx context.Context, conn *pgx.Conn) (ended bool, err error) {
	found, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForOpenTransaction,
		Of:   "SELECT t.pid FROM pg_stat_get_activity($1) t WHERE t.backend_xid::text::bigint = $2 AND t.wait_event IS DISTINCT FROM 'SyncRep'",
		Args: []string{fmt.Sprint(k.PID), fmt.Sprint(int64(k.Xid))}})
	if err != nil {
		return false, fmt.Errorf("end session %d, which keeps a transaction open: %w", k.PID, err)
	}
	return len(found.Terminated()) > 0, nil
}
