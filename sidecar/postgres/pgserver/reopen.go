package pgserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

const (
	// reopenWithin bounds the attempts to replace a session while the new ones are ended too, or while the
	// old process still takes the last free connection.
	reopenWithin = time.Second
	reopenPause  = 20 * time.Millisecond
	// reopenSilent is how long the server may show no sign of life during such a login.
	reopenSilent = 2 * time.Second
)

// ErrRestarted says that what the sidecar knows of its server is out of date.
var ErrRestarted = errors.New("PostgreSQL was restarted")

// Reopener replaces the sessions with one database that the server has ended, for as long as that server runs. After a
// restart or a crash the fence is closed, and replay and the replication slot may have gone back. So the Reopener
// then refuses, and the sidecar has to examine the server again.
type Reopener struct {
	server *Server
	run    string // the answer to askRun
}

// askRun identifies one run of a server, and a database in it. After the crash of a backend the postmaster
// stays, but it starts a new checkpointer.
const askRun = `SELECT EXTRACT(epoch FROM pg_catalog.pg_postmaster_start_time()) || ' ' || EXTRACT(epoch FROM a.backend_start) || ' ' || d.oid
	FROM pg_catalog.pg_stat_get_activity(NULL) a, pg_catalog.pg_database d
	WHERE a.backend_type = 'checkpointer' AND d.datname = pg_catalog.current_database()`

// NewReopener returns the Reopener for the server and the database to which conn leads.
func (db *Server) NewReopener(ctx context.Context, conn *pgx.Conn) (*Reopener, error) {
	run, err := db.readRun(ctx, conn.PgConn())
	if err != nil {
		return nil, err
	}
	return &Reopener{server: db, run: run}, nil
}

func (db *Server) readRun(ctx context.Context, conn *pgconn.PgConn) (string, error) {
	query := askRun
	if superuser := db.cfg.Postgres.Superuser; superuser != "" { // others do not see the checkpointer
		query = "SET LOCAL ROLE " + quoted(superuser) + "; " + query
	}
	results, err := conn.Exec(ctx, query).ReadAll()
	if err != nil {
		return "", fmt.Errorf("read when PostgreSQL started: %w", err)
	}
	rows := results[len(results)-1].Rows
	if len(rows) != 1 {
		return "", errors.New("read when PostgreSQL started: it shows no checkpointer")
	}
	return string(rows[0][0]), nil
}

// Check is the pgsession.Check for sessions that other packages open. It returns ErrRestarted for a session with
// another run of the server, or with another database.
func (r *Reopener) Check(ctx context.Context, conn *pgconn.PgConn) error {
	run, err := r.server.readRun(ctx, conn)
	if err == nil && run != r.run {
		return ErrRestarted
	}
	return err
}

// SetUp gives a new session the state that its user relies on, such as settings and prepared statements.
type SetUp func(context.Context, *pgx.Conn) error

// Executing returns the SetUp that runs some SQL.
func Executing(sql string) SetUp {
	return func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, sql)
		return err
	}
}

// Renew replaces *conn if that session has ended, and costs no round trip otherwise. The caller is the only user of
// the session. setUp may be nil. After an error *conn is unchanged.
func (r *Reopener) Renew(ctx context.Context, conn **pgx.Conn, p purpose.Purpose, setUp SetUp) error {
	if !pgsession.Ended((*conn).PgConn()) {
		return nil
	}
	for begun := time.Now(); ; {
		fresh, err := r.Open(ctx, p, setUp)
		if err == nil {
			pgsession.Close(*conn)
			*conn = fresh
			r.server.log.Debug("opened a session again that PostgreSQL had ended", "session", p.String(), "database", r.server.DatabaseName())
			return nil
		}
		if !pgsession.Lost(err) && !Crowded(err) || time.Since(begun) > reopenWithin || tick.Sleep(ctx, reopenPause) != nil {
			return fmt.Errorf("PostgreSQL has ended the session %q: %w", r.server.SessionName(p), err)
		}
	}
}

// Open opens one more session with the same run of the server. setUp may be nil.
func (r *Reopener) Open(ctx context.Context, p purpose.Purpose, setUp SetUp) (*pgx.Conn, error) {
	login, cancel := r.server.whileWorking(ctx, reopenSilent)
	defer cancel()
	conn, err := r.server.Connect(login, p)
	if err != nil {
		return nil, err
	}
	if err = r.Check(login, conn.PgConn()); err == nil && setUp != nil {
		err = setUp(ctx, conn)
	}
	if err != nil {
		pgsession.Close(conn)
		return nil, err
	}
	return conn, nil
}
