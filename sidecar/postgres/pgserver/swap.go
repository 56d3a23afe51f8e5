package pgserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/snapshot"
)

// The image of another region is loaded into a separate database beside the one that it
// replaces. When it is complete and flushed, the two change names in one transaction. A
// crash before that leaves the old database, a crash after it the new one; in both
// cases the other is dropped later. The same transaction replaces all further databases.
func (db *Server) seedName() string { return db.base.Database + "_quorate_seed" }

func (db *Server) oldName() string { return db.base.Database + "_quorate_old" }

// SeedName returns the name of the database into which an image is loaded.
func (db *Server) SeedName() string { return db.seedName() }

// DropRoles drops roles that came with a seed database which was given up.
func (db *Server) DropRoles(ctx context.Context, roles []string) error {
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		var errs []error
		for _, role := range roles {
			if _, err := conn.Exec(ctx, "DROP ROLE IF EXISTS "+quoted(role)); err != nil {
				errs = append(errs, fmt.Errorf("drop role %s: %w", role, err))
			}
		}
		return errors.Join(errs...)
	})
}

// SeedDSN returns the connection string of the database into which an image is loaded.
func (db *Server) SeedDSN() string { return WithDatabase(db.superuserDSN, db.seedName()) }

func (db *Server) ConnectToSeed(ctx context.Context) (*pgx.Conn, error) {
	return db.connectTo(ctx, db.seedName(), purpose.Seeding)
}

// Tidy removes what a seeding left behind. Dropping a database waits for a checkpoint,
// so it uses a separate connection, to delay nothing else. present is the incarnation of the replicated database; 0: it has none.
func (db *Server) Tidy(ctx context.Context, present paxosgroup.Incarnation) error {
	if err := errors.Join(os.RemoveAll(db.SeedDir()), os.RemoveAll(db.scratchDir())); err != nil {
		return fmt.Errorf("remove what an earlier seeding left behind: %w", err)
	}
	conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Tidying)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for _, name := range []string{db.seedName(), db.oldName(), db.scratchName()} {
		if err := dropDatabase(ctx, conn, name); err != nil {
			return err
		}
	}
	if err := dropFurtherLeftovers(ctx, conn); err != nil {
		return err
	}
	return dropOrigins(ctx, conn, present)
}

// dropOrigins drops the replication origins that have no replication slot. Origins
// belong to the server, not to a database, and their number is limited. Those of shards
// beside main are named after the slot, with the number of the shard. That of a further
// database stays as long as the database: by it Swap tells which ones are the cluster's.
// The present incarnation keeps its origins without a slot too, because an adoption goes on from there.
func dropOrigins(ctx context.Context, conn *pgx.Conn, present paxosgroup.Incarnation) error {
	_, err := conn.Exec(ctx, `SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin
		WHERE roname ~ '`+ownname.Origin+`' AND NOT starts_with(roname, $1) AND substring(roname FROM '^quorate_[^_]*') NOT IN (SELECT slot_name FROM pg_replication_slots)
		  AND NOT EXISTS (SELECT FROM pg_database d WHERE roname ~ ('^quorate_[0-9a-f]+_d[0-9a-f]{16}_' || d.oid || '$') AND NOT starts_with(d.datname, 'quorate_'))`, InstanceName(present))
	if err != nil {
		return fmt.Errorf("drop replication origins: %w", err)
	}
	return nil
}

// dropDatabase drops the replication slots of a database, and then the database.
func dropDatabase(ctx context.Context, conn *pgx.Conn, name string) error {
	if err := dropSlots(ctx, conn, name); err != nil {
		return err
	}
	return ForceDrop(ctx, conn, name)
}

// ForceDrop drops a database if it exists, also one that is a template or has sessions.
func ForceDrop(ctx context.Context, conn *pgx.Conn, name string) error {
	// PostgreSQL drops no template. It also ends a session that alters a database whose drop was interrupted.
	var template bool
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_catalog.pg_database WHERE datname = $1::text::name AND datistemplate)", name).Scan(&template)
	if err == nil && template {
		_, err = conn.Exec(ctx, "ALTER DATABASE "+quoted(name)+" IS_TEMPLATE false")
	}
	if err == nil { // FORCE would end them without a line in the log. It remains for those that begin meanwhile.
		_, err = pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForReplacement, Caution: pgsession.Never, Wait: time.Second,
			Of: "SELECT pid FROM pg_catalog.pg_stat_activity WHERE datname = $1::text::name AND backend_type = 'client backend'", Args: []string{name}})
	}
	if err == nil {
		_, err = conn.Exec(ctx, "DROP DATABASE IF EXISTS "+quoted(name)+" WITH (FORCE)")
	}
	if err != nil {
		return fmt.Errorf("drop database %s: %w", name, err)
	}
	return nil
}

// DropOwnSlots drops the sidecar's replication slots in the replicated database.
func (db *Server) DropOwnSlots(ctx context.Context) error {
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error { return dropSlots(ctx, conn, db.base.Database) })
}

// dropSlots drops the sidecar's replication slots in a database. It terminates sessions
// that stream from them, which belong to an earlier process of this sidecar.
func dropSlots(ctx context.Context, conn *pgx.Conn, name string) error {
	for {
		rows, err := conn.Query(ctx, "SELECT slot_name, active_pid FROM pg_replication_slots WHERE database = $1 AND slot_name ~ $2", name, ownname.Slot)
		if err != nil {
			return err
		}
		type slot struct {
			Name string
			PID  *int32
		}
		slots, err := pgx.CollectRows(rows, pgx.RowToStructByPos[slot])
		if err != nil {
			return err
		}
		if len(slots) == 0 {
			return nil
		}
		for _, s := range slots {
			if s.PID != nil {
				if _, err := pgsession.TerminateOwn(ctx, conn.PgConn(), holderOfSlot, s.Name); err != nil {
					return err
				}
				continue
			}
			if _, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot($1)", s.Name); err != nil && !IsCode(err, "42704") && !IsCode(err, "55006") {
				return fmt.Errorf("drop replication slot %s: %w", s.Name, err)
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// CreateSeed creates the empty database into which an image is loaded. It has the
// source's encoding and locale, because they determine equality and order, and the
// owner and connection limit of the database that it will replace.
func (db *Server) CreateSeed(ctx context.Context, source snapshot.Database) error {
	var limit int32
	if err := db.atDoor(ctx, func(_ pgx.Tx, d doorway) error { limit = d.limit; return nil }); err != nil {
		return fmt.Errorf("check database %s: %w", db.base.Database, err)
	}
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		var owner string
		if err := conn.QueryRow(ctx, "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = $1", db.base.Database).Scan(&owner); err != nil {
			return fmt.Errorf("check database %s: %w", db.base.Database, err)
		}
		return db.createSeed(ctx, conn, db.seedName(), source, fmt.Sprintf("OWNER %s CONNECTION LIMIT %d", quoted(owner), limit))
	})
}

func (db *Server) createSeed(ctx context.Context, conn *pgx.Conn, name string, source snapshot.Database, options string) error {
	if err := source.Create(ctx, conn, name, db.base.Database, options); err != nil || db.cfg.Postgres.Superuser == "" {
		return err
	}
	// The image may bring that PUBLIC cannot.
	_, err := conn.Exec(ctx, "GRANT CONNECT ON DATABASE "+quoted(name)+" TO "+quoted(db.base.User))
	return err
}

// Swap replaces the old databases by the loaded ones. The old ones are dropped once the new ones are in
// service, because that waits for a checkpoint.
func (db *Server) Swap(ctx context.Context) error {
	seeded, err := db.seededFurther(ctx)
	if err != nil {
		return err
	}
	if err := db.failCron(ctx); err != nil {
		return err
	}
	if err := db.RefuseConnections(ctx); err != nil {
		return err
	}
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		away, into, err := db.furtherRenamings(ctx, conn, seeded)
		if err != nil {
			return err
		}
		away = append(away, renaming{from: db.base.Database, to: db.oldName()})
		into = append(into, renaming{from: db.seedName(), to: db.base.Database})
		// Without the first slot the old databases never return to service, whatever else a crash leaves.
		if err := dropSlots(ctx, conn, db.base.Database); err != nil {
			return err
		}
		if err := dropFurtherSlots(ctx, conn); err != nil {
			return err
		}
		for _, r := range away {
			if r.stray { // its clients would come back faster than they are ended
				_, err = conn.Exec(ctx, "ALTER DATABASE "+quoted(r.from)+" ALLOW_CONNECTIONS false")
			} else {
				err = db.warnOfSlots(ctx, conn, r.from)
			}
			if err != nil {
				return fmt.Errorf("make way for database %s: %w", r.from, err)
			}
		}
		if err := db.renameAll(ctx, conn, append(away, into...)); err != nil {
			return fmt.Errorf("replace the database by the loaded one: %w", err)
		}
		for _, r := range away {
			if r.stray {
				db.log.Warn("renamed a local database, because the cluster has one of that name", "database", r.from, "renamed_to", r.to)
			}
		}
		return nil
	})
}

// renameAll ends the sessions of databases, and renames them in one transaction.
func (db *Server) renameAll(ctx context.Context, conn *pgx.Conn, all []renaming) error {
	for {
		for _, r := range all {
			if err := catalog.SignalAll(ctx, conn, r.from); err != nil {
				return fmt.Errorf("end the sessions of database %s: %w", r.from, err)
			}
		}
		if err := db.releaseTemporaryDrops(ctx, conn); err != nil {
			return err
		}
		err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			for _, r := range all {
				if err := rename(ctx, tx, r); err != nil {
					return err
				}
			}
			return nil
		})
		if !IsCode(err, "55006") || ctx.Err() != nil { // object_in_use: a backend has not exited yet
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// rename also opens a stray database again, and closes one that its owner has closed.
func rename(ctx context.Context, tx pgx.Tx, r renaming) error {
	if _, err := tx.Exec(ctx, "ALTER DATABASE "+quoted(r.from)+" RENAME TO "+quoted(r.to)); err != nil {
		return err
	}
	var closed bool
	err := tx.QueryRow(ctx, "SELECT "+pgsession.HasSetting(pgsession.ClosedSetting)+" FROM pg_database d WHERE datname = $1", r.to).Scan(&closed)
	if err == nil && (r.stray || closed) {
		_, err = tx.Exec(ctx, fmt.Sprintf("ALTER DATABASE %s ALLOW_CONNECTIONS %t", quoted(r.to), r.stray))
	}
	return err
}

// warnOfSlots names the replication slots of others, such as subscribers, which go with the old
// database.
func (db *Server) warnOfSlots(ctx context.Context, conn *pgx.Conn, database string) error {
	var slots []string
	if err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE database = $1 ORDER BY 1)", database).Scan(&slots); err != nil {
		return fmt.Errorf("list the replication slots of others: %w", err)
	}
	if len(slots) > 0 {
		db.log.Warn("replication slots of others are lost with the database that was replaced: their readers must begin with a new copy", "database", database, "replication_slots", slots)
	}
	return nil
}
