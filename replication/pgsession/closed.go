package pgsession

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
)

// PostgreSQL lets nobody into a database with ALLOW_CONNECTIONS false. But one that its owner has closed must still be
// replayed, copied and compared. So a session that is refused there opens the database for the moment of its login.
// Two settings of the database tell that case from the one in which the sidecar has closed it, and nobody may read it.

const (
	// ClosedSetting is on in a further database that its owner has closed. It is replicated like any other setting.
	ClosedSetting = "quorate.closed"
	// LimitSetting saves the operator's connection limit while the sidecar decides who enters a database.
	LimitSetting = "quorate.connection_limit"

	codeNotAccepting = "55000"
	// ajarWithin bounds the time for which a database is opened.
	ajarWithin = 10 * time.Second
	ajarPoll   = 5 * time.Millisecond
	// ajarTries bounds the attempts while other sessions change the same database.
	ajarTries = 3
	// writerWithin is how long a commit that has changed the database may keep a login waiting. That commit may need the new session.
	writerWithin = time.Second
	// loginsHeldMax bounds HoldLogins. By then the client's command has locked the row, and a login waits for that.
	loginsHeldMax = 1500 * time.Millisecond
)

// ajarLock returns the key of the advisory lock, in database postgres, with which sessions take turns to change a closed database.
func ajarLock(database string) string {
	return "8175557383553182066 # pg_catalog.hashtext(" + sqltext.Literal(database) + ")"
}

// IsClosedByOwner reports whether a login of the sidecar would have to open a database.
func IsClosedByOwner(ctx context.Context, conn *pgx.Conn, database string) (closed bool, err error) {
	err = conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_catalog.pg_database d WHERE d.datname = $1 AND "+HasSetting(ClosedSetting)+")", database).Scan(&closed)
	if err != nil {
		return false, fmt.Errorf("check whether database %s is closed: %w", database, err)
	}
	return closed, nil
}

// HoldLogins waits for the logins that have opened a database, and holds further ones back until release is called, or
// for loginsHeldMax. Of two concurrent ALTER DATABASE, PostgreSQL fails the second, and that must not be a client's.
// conn is with database postgres. Unless there is an error, the end of the hold closes it.
func HoldLogins(ctx context.Context, conn *pgx.Conn, database string) (release func(), err error) {
	if _, err := conn.Exec(ctx, "SELECT pg_catalog.pg_advisory_lock_shared("+ajarLock(database)+")"); err != nil {
		return nil, fmt.Errorf("wait for the sidecar's logins to database %s: %w", database, err)
	}
	release = sync.OnceFunc(func() { Close(conn) })
	time.AfterFunc(loginsHeldMax, release)
	return release, nil
}

// TryHoldLogins is HoldLogins until the end of a transaction. It does not wait, and reports false if it would have to.
func TryHoldLogins(ctx context.Context, tx pgx.Tx, database string) (held bool, err error) {
	if err := tx.QueryRow(ctx, "SELECT pg_catalog.pg_try_advisory_xact_lock_shared("+ajarLock(database)+")").Scan(&held); err != nil {
		return false, fmt.Errorf("look for the sidecar's logins to database %s: %w", database, err)
	}
	return held, nil
}

// HasSetting returns an SQL condition on the row d of pg_database: the database has a setting for all roles.
func HasSetting(name string) string {
	return `EXISTS (SELECT FROM pg_catalog.pg_db_role_setting s, pg_catalog.unnest(s.setconfig) v
		WHERE s.setdatabase = d.oid AND s.setrole = 0 AND pg_catalog.starts_with(v, '` + name + `='))`
}

// logInAjar is logIn, also to a database that its owner has closed.
func logInAjar(ctx context.Context, cfg *pgconn.Config, o Options, connect func() (*pgconn.PgConn, error)) (conn *pgconn.PgConn, err error) {
	given := cfg.RuntimeParams
	try := func() {
		cfg.RuntimeParams = given
		conn, err = logIn(ctx, cfg, o, connect)
	}
	try()
	for tries := 1; refusal(err) == codeNotAccepting && tries <= ajarTries; tries++ {
		beside := cfg.Copy()
		beside.RuntimeParams = given
		found, failed := whileAjar(ctx, beside, o.Name, func(*pgconn.PgConn) { try() })
		switch {
		case failed != nil && err != nil && (found != closedByOwner || tries == ajarTries):
			return nil, fmt.Errorf("%w; it cannot be opened for a moment: %v", err, failed)
		case found == openToAll: // since the refusal
			try()
		case found != closedByOwner:
			return conn, err
		}
	}
	return conn, err
}

// doorState says why a database admits no session. It is empty if the sidecar has closed it, or if that is not known.
type doorState string

const openToAll, closedByOwner doorState = "open", "closed by its owner"

// whileAjar calls enter while the database of cfg admits sessions, if its owner has closed it. If cfg logs in as a
// superuser, the database admits only superusers meanwhile. enter may ask the session that it gets, which is with database postgres.
func whileAjar(ctx context.Context, cfg *pgconn.Config, sessionName string, enter func(*pgconn.PgConn)) (doorState, error) {
	name, beside := cfg.Database, cfg.Copy()
	if name == "postgres" {
		return "", nil
	}
	beside.Database, beside.RuntimeParams = "postgres", maps.Clone(cfg.RuntimeParams)
	beside.BuildFrontend = pgproto3.NewFrontend // that of cfg may serve only one connection
	delete(beside.RuntimeParams, "replication")
	delete(beside.RuntimeParams, eventTriggers)
	conn, err := ConnectPlain(ctx, beside, Options{Name: sessionName, Settings: map[string]string{"lock_timeout": "5s"}})
	if err != nil {
		return "", err
	}
	defer closeWith(conn.Close)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*ajarWithin) // the database must be closed again
	defer cancel()
	door := ajarDoor{conn: conn, row: " FROM pg_catalog.pg_database d WHERE d.datname = " + sqltext.Literal(name), alter: "ALTER DATABASE " + pgx.Identifier{name}.Sanitize()}
	if _, err := door.value(ctx, becomeSuperuser); err != nil {
		return "", err
	}
	if _, err := door.value(ctx, "SELECT pg_catalog.pg_advisory_lock("+ajarLock(name)+")"); err != nil {
		return closedByOwner, err // only such a database is locked for long
	}
	if err := door.awaitWriter(ctx); err != nil {
		return "", err
	}
	found, err := door.value(ctx, fmt.Sprintf("SELECT CASE WHEN %s THEN '%s' WHEN d.datallowconn THEN '%s' END%s", HasSetting(ClosedSetting), closedByOwner, openToAll, door.row))
	if doorState(found) != closedByOwner {
		return doorState(found), err
	}
	if err := door.open(ctx); err != nil {
		return closedByOwner, err
	}
	enter(conn)
	return closedByOwner, conn.Exec(ctx, "COMMIT").Close()
}

// ajarDoor opens one database.
type ajarDoor struct {
	conn       *pgconn.PgConn
	row, alter string // parts of statements
}

// value returns the first value of the last statement; empty if it has no row.
func (d ajarDoor) value(ctx context.Context, statements string) (string, error) {
	results, err := d.conn.Exec(ctx, statements).ReadAll()
	if err != nil || len(results[len(results)-1].Rows) == 0 {
		return "", err
	}
	return string(results[len(results)-1].Rows[0][0]), nil
}

const becomeSuperuser = `SELECT pg_catalog.set_config('role', r.rolname, false) FROM pg_catalog.pg_roles r
	WHERE r.rolsuper AND pg_catalog.current_setting('is_superuser') = 'off' AND pg_catalog.pg_has_role(session_user, r.oid, 'MEMBER') LIMIT 1`

// awaitWriter returns when no commit that has changed the database's row waits for its confirmation. It terminates that
// session after writerWithin.
func (d ajarDoor) awaitWriter(ctx context.Context) error {
	writer := " FROM pg_catalog.pg_stat_get_activity(NULL) a WHERE a.wait_event = 'SyncRep' AND a.backend_xid = (SELECT d.xmax" + d.row + ")"
	for begun := time.Now(); time.Since(begun) < writerWithin; time.Sleep(ajarPoll) {
		if pid, err := d.value(ctx, "SELECT a.pid"+writer); pid == "" {
			return err
		}
	}
	_, err := Terminate(ctx, d.conn, Termination{Reason: ForCatalogLock, Of: "SELECT a.pid" + writer, Wait: time.Second})
	return err
}

// open leaves a transaction whose commit closes the database again. Its locks keep others from changing the database
// meanwhile. open changes nothing if the database is open, or if the sidecar has closed it too. If that transaction
// fails, the database stays ajar until the sidecar's vetting finds it.
func (d ajarDoor) open(ctx context.Context) error {
	// ALTER DATABASE without options only locks the row in pg_database. Unlike FOR UPDATE, it takes its locks in the same
	// order as any other ALTER DATABASE.
	lock := "BEGIN; " + d.alter + "; "
	limit, err := d.value(ctx, "SET lock_timeout = '1s'; "+lock+
		"SELECT d.datconnlimit"+d.row+" AND NOT d.datallowconn AND "+HasSetting(ClosedSetting)+" AND NOT "+HasSetting(LimitSetting))
	if limit == "" {
		return err
	}
	ajarLimit, err := d.value(ctx, "SELECT CASE WHEN r.rolsuper THEN 0 ELSE "+limit+" END FROM pg_catalog.pg_roles r WHERE r.rolname = session_user")
	if err != nil {
		return err
	}
	opened := fmt.Sprintf("%[1]s SET %[2]s = '%[3]s'; %[1]s ALLOW_CONNECTIONS true CONNECTION LIMIT %[4]s; COMMIT; ", d.alter, LimitSetting, limit, ajarLimit)
	isAjar := "SELECT 'ajar'" + d.row + " AND d.datallowconn AND " + HasSetting(LimitSetting)
	ajar, err := d.value(ctx, opened+lock+isAjar)
	for tries := 1; err != nil && tries < ajarTries; tries++ { // a client has changed the database between the two transactions
		if _, err = d.value(ctx, "ROLLBACK"); err == nil {
			err = d.awaitWriter(ctx)
		}
		if err == nil {
			ajar, err = d.value(ctx, lock+isAjar)
		}
	}
	if ajar == "" { // the sidecar has closed all databases since
		return err
	}
	_, err = d.value(ctx, fmt.Sprintf("%[1]s RESET %[2]s; %[1]s ALLOW_CONNECTIONS false CONNECTION LIMIT %[3]s", d.alter, LimitSetting, limit))
	return err
}

// RunAjar runs a program that logs in once, under an application_name, also if the owner of its database has closed that.
func RunAjar(ctx context.Context, cfg *pgconn.Config, sessionName string, run func() error) error {
	ended := make(chan error, 1)
	started := false
	_, _ = whileAjar(ctx, cfg, sessionName, func(conn *pgconn.PgConn) { // otherwise the program says that it is refused
		started = true
		go func() { ended <- run() }()
		entered := `SELECT pg_catalog.pg_stat_clear_snapshot(); SELECT 'entered' FROM pg_catalog.pg_stat_activity WHERE backend_start > now()
			AND datname = ` + sqltext.Literal(cfg.Database) + " AND application_name = " + sqltext.Literal(sessionName)
		for begun := time.Now(); len(ended) == 0 && time.Since(begun) < ajarWithin; time.Sleep(ajarPoll) {
			if found, err := (ajarDoor{conn: conn}).value(ctx, entered); found != "" || err != nil {
				return
			}
		}
	})
	if !started {
		return run()
	}
	return <-ended
}
