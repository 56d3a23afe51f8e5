package pgserver

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
)

// The replicated database is open, closed, or ajar: then superusers can connect, and
// with them the sidecar, but no others. A database whose content must not be read is
// never more than ajar.
//
// While it is ajar its connection limit is 0, which applies to all but superusers. The
// same transaction saves the operator's own limit as a setting of the database, so that
// it is not lost if the sidecar is killed before it restores the limit.
//
// A further database that its owner has closed stays closed when the others open. It has that setting
// too while the sidecar keeps it closed, because pgsession would enter it otherwise.
const limitSetting = catalog.LimitSetting

// doorway is the state in which the database is found.
type doorway struct {
	open        bool
	limit       int32 // the operator's
	ajar        bool  // the operator's limit is not in effect
	ownerClosed bool  // its owner has closed it
}

// doorway returns how the replicated database is found.
func (db *Server) doorway(ctx context.Context, by interface {
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}) (d doorway, err error) {
	var kept string
	err = by.QueryRow(ctx, `SELECT datallowconn, datconnlimit, coalesce((SELECT substr(c, length($2) + 2) FROM pg_db_role_setting, unnest(setconfig) c
			WHERE setdatabase = d.oid AND setrole = 0 AND starts_with(c, $2 || '=')), ''), `+pgsession.HasSetting(pgsession.ClosedSetting)+`
		FROM pg_database d WHERE datname = $1`, db.base.Database, limitSetting).Scan(&d.open, &d.limit, &kept, &d.ownerClosed)
	d.ownerClosed = d.ownerClosed && db.further
	if err != nil || kept == "" {
		return d, err
	}
	d.ajar = true
	before, err := strconv.ParseInt(kept, 10, 32)
	if err != nil {
		return d, fmt.Errorf("setting %s of database %s is %q, not a number: ALTER DATABASE … RESET %s, and set its CONNECTION LIMIT", limitSetting, db.base.Database, kept, limitSetting)
	}
	if d.limit == 0 { // otherwise the operator has set another limit in the meantime
		d.limit = int32(before)
	}
	return d, nil
}

// Closed reports whether the replicated database refuses even superusers.
func (db *Server) Closed(ctx context.Context) (closed bool, err error) {
	err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1 AND NOT datallowconn)", db.base.Database).Scan(&closed)
	})
	return closed, err
}

// atDoor changes the access to the database in one transaction.
func (db *Server) atDoor(ctx context.Context, f func(tx pgx.Tx, found doorway) error) error {
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			d, err := db.doorway(ctx, tx)
			if err != nil {
				return err
			}
			return f(tx, d)
		})
	})
}

// forcedTriesMax bounds forceDoor. A try takes up to half a second.
const forcedTriesMax = 20

// forceDoor runs a transaction, and ends those of clients in its way, which have changed the database
// or its settings. One that waits in COMMIT would wait for the repair that it holds up.
func (db *Server) forceDoor(ctx context.Context, f func(tx pgx.Tx) error) error {
	for tries := 1; ; tries++ {
		err := db.withMaintenance(ctx, func(conn *pgx.Conn) error {
			return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{BeginQuery: "BEGIN; SET LOCAL lock_timeout = '500ms'"}, f)
		})
		// "tuple concurrently updated" has no code of its own. Both sessions may have added settings.
		if !IsCode(err, "55P03") && !IsCode(err, "XX000") && !IsCode(err, "23505") || tries == forcedTriesMax {
			return err
		}
		err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
			return db.eachDatabase(ctx, conn, func(one *Server) error {
				ended, err := catalog.EndAlterers(ctx, conn, one.base.Database)
				if ended > 0 {
					db.log.Warn("terminated sessions that had changed the database or its settings, and kept it from being closed", "sessions", ended)
				}
				return err
			})
		})
		if err != nil {
			return err
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// eachDatabase calls f for each database that db stands for, the first one first.
func (db *Server) eachDatabase(ctx context.Context, conn globals.Conn, f func(one *Server) error) error {
	all, err := db.replicated(ctx, conn)
	if err != nil {
		return err
	}
	for _, one := range all {
		if err := f(one); err != nil {
			return err
		}
	}
	return nil
}

// RefuseConnections closes the replicated databases to new connections, including those
// of superusers.
func (db *Server) RefuseConnections(ctx context.Context) error {
	return db.forceDoor(ctx, func(tx pgx.Tx) error {
		err := db.eachDatabase(ctx, tx, func(one *Server) error {
			if err := db.each(ctx, tx, "ALTER DATABASE "+quoted(one.base.Database)+" ALLOW_CONNECTIONS false"); err != nil || !one.further {
				return err
			}
			d, err := one.doorway(ctx, tx)
			if err != nil || d.ajar {
				return err
			}
			return db.each(ctx, tx, one.saveLimit(d))
		})
		if err != nil {
			return err
		}
		return db.takeBack(ctx, tx)
	})
}

func (db *Server) saveLimit(d doorway) string {
	return fmt.Sprintf("ALTER DATABASE %s SET %s = '%d'", quoted(db.base.Database), limitSetting, d.limit)
}

// ShutOut closes the replicated databases to new connections, and terminates their
// clients' sessions.
func (db *Server) ShutOut(ctx context.Context) error {
	if err := db.RefuseConnections(ctx); err != nil {
		return err
	}
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		all, err := db.replicated(ctx, conn)
		if err != nil {
			return err
		}
		return catalog.TerminateClientsOf(ctx, conn, names(all))
	})
}

func names(all []*Server) (databases []string) {
	for _, one := range all {
		databases = append(databases, one.base.Database)
	}
	return databases
}

// AllowConnections opens the databases, with the operator's own connection limits.
func (db *Server) AllowConnections(ctx context.Context) error {
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			if err := db.eachDatabase(ctx, tx, func(one *Server) error { return one.open(ctx, tx) }); err != nil {
				return err
			}
			return db.takeBack(ctx, tx)
		})
	})
	if err != nil {
		return fmt.Errorf("allow connections again: %w", err)
	}
	return nil
}

// open is AllowConnections for one database.
func (db *Server) open(ctx context.Context, tx pgx.Tx) error {
	if d, err := db.doorway(ctx, tx); err != nil || d.open != d.ownerClosed && !d.ajar {
		return err
	}
	// Replay may be setting the leader's limit. This waits for that, or keeps it waiting.
	if _, err := tx.Exec(ctx, "SELECT FROM pg_database WHERE datname = $1 FOR NO KEY UPDATE", db.base.Database); err != nil {
		return err
	}
	d, err := db.doorway(ctx, tx)
	if err != nil {
		return err
	}
	return db.restore(ctx, tx, d, !d.ownerClosed)
}

// restore puts the operator's connection limit in effect again, and opens or closes the database.
func (db *Server) restore(ctx context.Context, tx pgx.Tx, d doorway, open bool) error {
	if d.ajar {
		if _, err := tx.Exec(ctx, "ALTER DATABASE "+quoted(db.base.Database)+" RESET "+limitSetting); err != nil {
			return err
		}
	}
	_, err := tx.Exec(ctx, fmt.Sprintf("ALTER DATABASE %s ALLOW_CONNECTIONS %t CONNECTION LIMIT %d", quoted(db.base.Database), open, d.limit))
	return err
}

// OpenForSession opens the closed databases for the sidecar's own connections only, and reports
// whether there was one.
func (db *Server) OpenForSession(ctx context.Context) (shut bool, err error) {
	err = db.forceDoor(ctx, func(tx pgx.Tx) error {
		shut = false
		err := db.eachDatabase(ctx, tx, func(one *Server) error {
			d, err := one.doorway(ctx, tx)
			if err != nil || d.open && !d.ajar || d.ownerClosed && !shut { // pgsession enters that one by itself
				return err
			}
			shut = true
			return db.each(ctx, tx, one.saveLimit(d),
				"ALTER DATABASE "+quoted(one.base.Database)+" ALLOW_CONNECTIONS true CONNECTION LIMIT 0")
		})
		if err != nil || !shut {
			return err
		}
		return db.lend(ctx, tx)
	})
	if errors.Is(err, pgx.ErrNoRows) {
		return false, fmt.Errorf("%w: database %s does not exist: if another region has it, create it and leave it empty; otherwise restore it", ErrBeginAgain, db.base.Database)
	}
	if err != nil {
		return shut, fmt.Errorf("open the database for the sidecar: %w", err)
	}
	return shut, nil
}

// Crowded reports whether err says that clients have used up max_connections.
func Crowded(err error) bool { return IsCode(err, "53300") }

// roomNeeded is the number of connections that a sidecar needs at most, while it is seeded. Each further
// database adds roomNeededFurther.
const roomNeeded, roomNeededFurther = 25, 6

// MakeRoom ends clients' sessions on a crowded server, so that the sidecar can connect.
// superuser_reserved_connections let it in for that, but are too few for the rest. It ends no
// more sessions than needed, those first that have been idle for longest, and none that is in a
// transaction. It returns how many.
func (db *Server) MakeRoom(ctx context.Context) (ended int, err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		others, err := further(ctx, conn)
		if err != nil {
			return err
		}
		const idle = `SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND state = 'idle' AND split_part(application_name, ' ', 1) <> $1
			ORDER BY state_change LIMIT (SELECT greatest($2 + count(*) - current_setting('max_connections')::int, 0) FROM pg_stat_activity WHERE backend_type = 'client backend')`
		found, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForConnections,
			Of: idle, Args: []string{db.app, fmt.Sprint(roomNeeded + roomNeededFurther*len(others))}})
		ended = len(found.Terminated())
		return err
	})
	if err != nil {
		return ended, fmt.Errorf("end idle sessions: %w", err)
	}
	return ended, nil
}

// AlignDoors closes the further databases that their owners have closed, and opens the others. It does nothing while the
// sidecar keeps clients out of all of them.
func (db *Server) AlignDoors(ctx context.Context) error {
	return db.forceDoor(ctx, func(tx pgx.Tx) error {
		if first, err := db.doorway(ctx, tx); err != nil || !first.open || first.ajar {
			return err
		}
		return db.eachDatabase(ctx, tx, func(one *Server) error { return one.open(ctx, tx) })
	})
}
