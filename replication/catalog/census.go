package catalog

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/globals"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
)

// Census lists the databases that a server has, and the further ones that the first database has recorded.
type Census struct {
	Present  []PresentDatabase
	Recorded []Database
}

// PresentDatabase is a row of pg_database. An interrupted DROP DATABASE leaves one that counts as absent.
type PresentDatabase struct {
	OID       uint32 `json:"oid"`
	Name      string `json:"name"`
	Writer    uint32 `json:"writer"`    // the transaction that wrote the row
	Closed    bool   `json:"closed"`    // to all connections
	Marked    bool   `json:"marked"`    // with pgsession.ClosedSetting
	Ajar      bool   `json:"ajar"`      // the sidecar decides who enters it
	Cramped   bool   `json:"cramped"`   // see Cramps
	Limit     int    `json:"limit"`     // of its connections
	Elsewhere bool   `json:"elsewhere"` // in another tablespace than the default one
	NotUTF8   bool   `json:"not_utf8"`  // has another encoding
	Locked    bool   `json:"locked"`    // by a renaming whose COMMIT waits, so that nobody can enter
	Stamp     string `json:"stamp"`     // changes with all that its globals.State has from the catalogs of the whole server
}

// WithOID returns a database; nil if it is absent.
func (c *Census) WithOID(oid uint32) *PresentDatabase {
	if i := slices.IndexFunc(c.Present, func(p PresentDatabase) bool { return p.OID == oid }); i >= 0 {
		return &c.Present[i]
	}
	return nil
}

// IsFurther reports whether a database is recorded.
func (c *Census) IsFurther(oid uint32) bool {
	return slices.ContainsFunc(c.Recorded, func(d Database) bool { return d.OID == oid })
}

// lockersOfDatabases ends a query for the locks l of the sessions a that have renamed or dropped a database, and wait in COMMIT.
const lockersOfDatabases = ` FROM pg_locks l JOIN pg_stat_get_activity(NULL) a ON a.pid = l.pid AND a.wait_event = 'SyncRep'
	WHERE l.locktype = 'object' AND l.classid = 'pg_database'::regclass AND l.mode = 'AccessExclusiveLock' AND l.granted`

// TakeCensus reads both lists with one snapshot. conn leads to the first database.
func TakeCensus(ctx context.Context, conn *pgx.Conn) (c Census, err error) {
	err = conn.QueryRow(ctx, `SELECT (SELECT jsonb_agg(jsonb_build_object('oid', d.oid::bigint, 'name', d.datname, 'writer', d.xmin::text::bigint,
				'closed', NOT d.datallowconn, 'elsewhere', d.dattablespace <> 1663, 'not_utf8', d.encoding <> pg_char_to_encoding('UTF8'),
				'marked', `+pgsession.HasSetting(pgsession.ClosedSetting)+`, 'ajar', `+pgsession.HasSetting(LimitSetting)+`,
				'limit', d.datconnlimit, 'cramped', `+cramping("d.datconnlimit")+`,
				'locked', d.oid = ANY (ARRAY(SELECT l.objid`+lockersOfDatabases+`)),
				'stamp', concat(d.datdba, d.datacl, d.datistemplate, shobj_description(d.oid, 'pg_database'), (SELECT concat(
					coalesce(max(split_part(v, '=', 2)) FILTER (WHERE saved AND d.datconnlimit = 0), d.datconnlimit::text), array_agg(s.setrole || v ORDER BY s.setrole, v) FILTER (WHERE NOT saved))
					FROM pg_db_role_setting s, unnest(s.setconfig) v, starts_with(v, '`+LimitSetting+`=') saved WHERE s.setdatabase = d.oid))) ORDER BY d.oid)
			FROM pg_database d WHERE d.datconnlimit <> -2),
		(`+selectDatabases+`)`).Scan(&c.Present, &c.Recorded)
	if err != nil {
		return c, fmt.Errorf("list the databases: %w", err)
	}
	return c, nil
}

// Census is TakeCensus as it will be when commits that wait have returned.
func (c *Committed) Census(ctx context.Context, waiting []uint64) (Census, error) {
	if len(waiting) == 0 {
		return TakeCensus(ctx, c.Exporter)
	}
	defer c.rollBack(ctx)
	if err := c.Include(ctx, waiting); err != nil {
		return Census{}, fmt.Errorf("list the databases: %w", err)
	}
	return TakeCensus(ctx, c.Importer)
}

// Reveal lets sessions enter a database whose creation waits in COMMIT. It writes a new version of the database's
// row, which is visible at once.
func (c *Committed) Reveal(ctx context.Context, waiting []uint64, database uint32) (err error) {
	for range announceTries {
		if err = c.Include(ctx, waiting); err == nil {
			_, err = c.Importer.Exec(ctx, "UPDATE pg_catalog.pg_database SET datconnlimit = datconnlimit WHERE oid = $1", database)
		}
		if err == nil {
			_, err = c.Importer.Exec(ctx, "COMMIT")
		}
		c.rollBack(ctx)
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || !slices.Contains([]string{"40001", "55000"}, pg.Code) { // see Announce
			break
		}
	}
	if err != nil {
		return fmt.Errorf("enter a database whose creation waits: %w", err)
	}
	return nil
}

// ProcessOf returns the server process that runs a transaction, or waits in its COMMIT; 0 if there is none.
func ProcessOf(ctx context.Context, conn *pgx.Conn, xid uint32) (process uint32, err error) {
	err = conn.QueryRow(ctx, "SELECT coalesce(max(pid), 0) FROM pg_stat_get_activity(NULL) WHERE backend_xid = $1", xid).Scan(&process)
	if err != nil {
		return 0, fmt.Errorf("look for the session of transaction %d: %w", xid, err)
	}
	return process, nil
}

// Cramps reports whether a database's connection limit is too low for the sidecar. No limit holds for a superuser.
func Cramps(ctx context.Context, conn *pgx.Conn, limit int) (cramps bool, err error) {
	if err := conn.QueryRow(ctx, "SELECT "+cramping("$1::bigint"), limit).Scan(&cramps); err != nil {
		return false, fmt.Errorf("check a connection limit: %w", err)
	}
	return cramps, nil
}

func cramping(limit string) string {
	return fmt.Sprintf("%s BETWEEN 0 AND %d AND NOT (SELECT r.rolsuper FROM pg_roles r WHERE r.rolname = session_user)", limit, globals.SidecarSessionsMax-1)
}

// MarkClosed records in a database's settings whether its owner has closed it. It does not wait for a client that has
// changed these too.
func MarkClosed(ctx context.Context, conn *pgx.Conn, p PresentDatabase) error {
	change := " RESET " + pgsession.ClosedSetting
	if p.Closed {
		change = " SET " + pgsession.ClosedSetting + " = on"
	}
	return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{BeginQuery: "BEGIN; SET LOCAL lock_timeout = '200ms'"}, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "ALTER DATABASE "+pgx.Identifier{p.Name}.Sanitize()+change)
		return err
	})
}

// UndoLockOut gives a cramped database its former limit, and opens or closes one as its settings say, after it has
// terminated the session whose waiting commit has made it otherwise.
// It fails if the database was changed again since p was read, which the sidecar itself may have done.
func (c *Committed) UndoLockOut(ctx context.Context, waiting []uint64, p PresentDatabase) error {
	before, err := c.EndWaitingWriter(ctx, waiting, p)
	if before == nil || err != nil {
		return err
	}
	switch {
	case p.Cramped && before.Cramped: // its commit has not waited, so the former limit is not known
		p.Limit = -1
	case p.Cramped:
		p.Limit = before.Limit
	}
	tag, err := c.Exporter.Exec(ctx, `UPDATE pg_catalog.pg_database SET datallowconn = $4, datconnlimit = $3
		WHERE oid = (SELECT oid FROM pg_catalog.pg_database WHERE oid = $1 AND xmin = $2 FOR NO KEY UPDATE SKIP LOCKED)`, p.OID, p.Writer, p.Limit, !p.Marked)
	if err == nil && tag.RowsAffected() == 0 {
		return errors.New("another transaction has changed it meanwhile")
	}
	return err
}

// EndWaitingWriter terminates the session whose waiting commit has made a database's row what p says, if there is one.
// It returns the row that other sessions saw before that; nil if they saw none.
func (c *Committed) EndWaitingWriter(ctx context.Context, waiting []uint64, p PresentDatabase) (*PresentDatabase, error) {
	visible, err := c.Census(ctx, nil)
	if err != nil {
		return nil, err
	}
	before := visible.WithOID(p.OID)
	if before == nil || before.Writer == p.Writer {
		return before, nil
	}
	return before, c.endWriter(ctx, waiting, p)
}

// endWriter terminates the session whose waiting commit has written a database's row, perhaps in a subtransaction.
func (c *Committed) endWriter(ctx context.Context, waiting []uint64, p PresentDatabase) error {
	if i := slices.IndexFunc(waiting, func(xid uint64) bool { return uint32(xid) == p.Writer }); i >= 0 {
		return c.End(ctx, waiting[i:i+1])
	}
	for _, xid := range waiting {
		with, err := c.Census(ctx, []uint64{xid})
		if err != nil {
			return err
		}
		if its := with.WithOID(p.OID); its != nil && its.Writer == p.Writer {
			return c.End(ctx, []uint64{xid})
		}
	}
	return nil
}

// EndLockers terminates the sessions that have renamed or dropped a database, and wait in COMMIT.
func (c *Committed) EndLockers(ctx context.Context, database uint32) error {
	var xids []uint64
	err := c.Exporter.QueryRow(ctx, "SELECT ARRAY(SELECT w.xid FROM ("+waitingCommits+") w WHERE w.pid IN (SELECT l.pid"+lockersOfDatabases+" AND l.objid = $1))", database).Scan(&xids)
	if err != nil || len(xids) == 0 {
		return err
	}
	return c.End(ctx, xids)
}

// holders selects the sessions that keep all others from entering a database, because they drop, rename or copy it.
const holders = `SELECT a.pid FROM pg_locks l JOIN pg_stat_get_activity(NULL) a ON a.pid = l.pid
	WHERE l.locktype = 'object' AND l.classid = 'pg_database'::regclass AND l.objid = $1::text::oid AND l.mode IN ('ShareLock', 'AccessExclusiveLock') AND l.granted`

// IsHeld reports whether a database has such a session.
func IsHeld(ctx context.Context, conn *pgx.Conn, database uint32) (held bool, err error) {
	if err := conn.QueryRow(ctx, "SELECT EXISTS ("+holders+")", fmt.Sprint(database)).Scan(&held); err != nil {
		return false, fmt.Errorf("look for sessions that have locked a database: %w", err)
	}
	return held, nil
}

// EndHolders terminates these sessions. It does not wait for their end.
func EndHolders(ctx context.Context, conn *pgx.Conn, database uint32) error {
	if _, err := signal(ctx, conn, pgsession.ForDatabaseCommand, holders, fmt.Sprint(database)); err != nil {
		return fmt.Errorf("terminate the sessions that have locked a database: %w", err)
	}
	return nil
}

// Use says how sessions use a database, for the command of one of them that drops, renames or copies it.
type Use struct {
	Owns      bool // the session can act as its owner, or as a superuser
	Template  bool // everybody may copy it
	Inside    bool // the session is connected to it
	Others    int  // sessions of other clients
	Protected int  // those of them that the session may not terminate
}

// UseOf returns the zero value if the database or the server process is gone.
func UseOf(ctx context.Context, conn *pgx.Conn, database, process uint32) (u Use, err error) {
	err = conn.QueryRow(ctx, `SELECT s.super OR pg_has_role(me.usesysid, d.datdba, 'MEMBER'), d.datistemplate, me.datid = d.oid, o.*
		FROM pg_database d, pg_stat_get_activity($2::int) me,
			LATERAL (SELECT EXISTS (SELECT FROM pg_roles r WHERE r.rolsuper AND pg_has_role(me.usesysid, r.oid, 'MEMBER'))) s (super),
			LATERAL (SELECT count(*), count(*) FILTER (WHERE NOT s.super AND (r.rolsuper OR NOT pg_has_role(me.usesysid, r.oid, 'MEMBER') AND NOT pg_has_role(me.usesysid, 'pg_signal_backend', 'MEMBER')))
				FROM pg_stat_activity a JOIN pg_roles r ON r.oid = a.usesysid WHERE a.datid = d.oid AND a.pid <> me.pid AND a.backend_type NOT IN (`+serversOwn+`)
					AND NOT (`+ownname.Session+` AND a.usename = session_user)) o
		WHERE d.oid = $1`, database, int32(process)).Scan(&u.Owns, &u.Template, &u.Inside, &u.Others, &u.Protected)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return u, fmt.Errorf("look who uses the database: %w", err)
	}
	return u, nil
}

// EndClients terminates the sessions of clients in a database that stays open, and returns when there is none.
//
// While a database is created, each confirmation calls it. Usually there is no client, and a prepared statement finds that
// out. The statement that terminates sessions is planned at each call, which takes far longer.
func EndClients(ctx context.Context, conn *pgx.Conn, database string) error {
	var some bool
	if err := conn.QueryRow(ctx, "SELECT EXISTS ("+candidates+everyClient+")", database).Scan(&some); err != nil {
		return fmt.Errorf("look for client sessions: %w", err)
	}
	if !some {
		return nil
	}
	if _, err := endSessions(ctx, conn, pgsession.ForDatabaseCommand, database, everyClient); err != nil {
		return fmt.Errorf("terminate the client sessions: %w", err)
	}
	return nil
}

// EndOwnSessions terminates the sidecar's sessions in a database to which conn is not connected, its walsender included.
// It returns when they have exited, or fails when ctx ends.
func EndOwnSessions(ctx context.Context, conn *pgx.Conn, database string) error {
	const own = `SELECT a.pid FROM pg_stat_activity a WHERE a.datname = $1 AND ` + ownname.Session + ` AND a.usename = session_user AND a.wait_event IS DISTINCT FROM 'SyncRep'`
	_, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForDatabaseCommand, Of: own, Args: []string{database}, Caution: pgsession.Never, Wait: math.MaxInt64})
	if err != nil {
		return fmt.Errorf("end the sidecar's sessions in database %s: %w", database, err)
	}
	return nil
}
