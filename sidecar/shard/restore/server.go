package restore

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
)

// maintenanceDatabase is where databases are created, renamed and dropped from.
const maintenanceDatabase = "postgres"

// withDatabase returns a connection string that names another database.
func withDatabase(dsn, database string) string {
	if u, err := url.Parse(dsn); err == nil && (u.Scheme == "postgres" || u.Scheme == "postgresql") {
		u.Path, u.RawPath = "/"+database, ""
		u.RawQuery = strings.Join(slices.DeleteFunc(strings.Split(u.RawQuery, "&"), func(part string) bool {
			return part == "" || strings.HasPrefix(part, "dbname=") || strings.HasPrefix(part, "database=")
		}), "&")
		return u.String()
	}
	return dsn + " dbname='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(database) + "'"
}

// connect opens a session that the settings of a restored database do not affect, and whose
// commands Quorate's event triggers let pass.
func connect(ctx context.Context, dsn, database string) (*pgx.Conn, error) {
	cfg, err := pgsession.ParseForCommand(withDatabase(dsn, database))
	if err != nil {
		return nil, err
	}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeExec
	conn, err := pgsession.Connect(ctx, cfg, pgsession.Options{Name: applicationName, Settings: map[string]string{"quorate.bookkeeping": "on"}})
	if err != nil {
		return nil, fmt.Errorf("connect to database %s: %w", database, err)
	}
	return conn, nil
}

const applicationName = catalog.ApplicationName + " restore"

// server is a session beside the database that is being restored. Only one at a time can exist
// for that database.
type server struct {
	conn     *pgx.Conn
	dsn      string
	database string
}

func nameHash(name string) uint32 {
	h := fnv.New32a()
	h.Write([]byte(name))
	return h.Sum32()
}

// originOf names the replication origin of a restore. Quorate drops origins that begin with its
// own name.
func originOf(database string) string { return fmt.Sprintf("restore_%08x", nameHash(database)) }

func openServer(ctx context.Context, dsn, database string) (*server, error) {
	conn, err := connect(ctx, dsn, maintenanceDatabase)
	if err != nil {
		return nil, err
	}
	const lockClass = 0x72657374 // "rest"
	var superuser bool
	err = conn.QueryRow(ctx, "SELECT rolsuper FROM pg_roles WHERE rolname = current_user").Scan(&superuser)
	if err == nil && !superuser {
		err = errors.New("a restore needs a superuser: name one in the connection string")
	}
	if err == nil {
		// The session of a process that was killed a moment ago may still hold it.
		_, err = conn.PgConn().Exec(ctx, fmt.Sprintf("SET LOCAL lock_timeout = '5s'; SELECT pg_advisory_lock(%d, %d)", lockClass, nameHash(database)>>1)).ReadAll()
		if err != nil {
			err = fmt.Errorf("another restore is at work in database %s: %w", database, err)
		}
	}
	if err != nil {
		pgsession.Close(conn)
		return nil, err
	}
	return &server{conn: conn, dsn: dsn, database: database}, nil
}

func (s *server) close() { pgsession.Close(s.conn) }

func (s *server) has(ctx context.Context, database string) (exists bool, err error) {
	if err := s.conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1::name)", database).Scan(&exists); err != nil {
		return false, fmt.Errorf("look for database %s: %w", database, err)
	}
	return exists, nil
}

// refuseRegion returns an error if the server is a region's. Its sidecar would carry the roles of the past to all
// regions. It would also take the restored database for a new one, and every commit would wait until that is in the log.
func (s *server) refuseRegion(ctx context.Context) error {
	var region bool
	err := s.conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name ~ '`+ownname.LastingSlot+`')
		OR starts_with(btrim(current_setting('synchronous_standby_names'), '"'), $1)`, catalog.ApplicationName).Scan(&region)
	if err == nil && region {
		err = errors.New("this server belongs to a region of a cluster: restore into another one, and load the result into the cluster with pg_dump. If the cluster is given up, stop the sidecar and run quorate uninstall first")
	}
	return err
}

// endSessions ends all sessions in a database, and waits for them: one of a killed restore may
// be about to commit.
func (s *server) endSessions(ctx context.Context, database string) error {
	const sessions = " FROM pg_stat_activity WHERE datname = $1::name AND backend_type = 'client backend'"
	var left int
	_, err := pgsession.Terminate(ctx, s.conn.PgConn(), pgsession.Termination{Reason: pgsession.ForReplacement, Caution: pgsession.Never,
		Of: "SELECT pid" + sessions, Args: []string{database}, Wait: time.Minute})
	if err == nil {
		err = s.conn.QueryRow(ctx, "SELECT count(*)"+sessions, database).Scan(&left)
	}
	if err == nil && left > 0 {
		err = fmt.Errorf("%d are still there: try again", left)
	}
	if err != nil {
		return fmt.Errorf("end the sessions in database %s: %w", database, err)
	}
	return nil
}

func (s *server) dropOrigin(ctx context.Context, database string) error {
	if _, err := s.conn.Exec(ctx, "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname = $1", originOf(database)); err != nil {
		return fmt.Errorf("drop the replication origin of the restore: %w", err)
	}
	return nil
}

// discard removes all that a restore has left. The first database goes first, because it says that the restore can go on.
func (s *server) discard(ctx context.Context) error {
	if err := s.drop(ctx, s.database); err != nil {
		return err
	}
	return s.discardFurther(ctx, nil)
}

// discardFurther drops the further databases that were being restored beside the first one, except some.
func (s *server) discardFurther(ctx context.Context, kept []string) error {
	rows, _ := s.conn.Query(ctx, `SELECT datname::text FROM pg_database WHERE starts_with(datname, $1) AND substr(datname, length($1) + 1) ~ '^_[0-9a-f]{16}$'`, s.database)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("list the databases of the restore: %w", err)
	}
	for _, name := range names {
		if slices.Contains(kept, name) {
			continue
		}
		if err := s.drop(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) drop(ctx context.Context, database string) error {
	if err := pgserver.ForceDrop(ctx, s.conn, database); err != nil {
		return err
	}
	return s.dropOrigin(ctx, database)
}

// Discard drops the database and the replication origin that Load has made.
func Discard(ctx context.Context, cfg Config) error {
	s, err := openServer(ctx, cfg.Server, cfg.Database)
	if err != nil {
		return err
	}
	defer s.close()
	return s.discard(ctx)
}
