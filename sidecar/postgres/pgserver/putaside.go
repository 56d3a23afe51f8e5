package pgserver

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/snapshot"
	"quorate/tick"
)

// CreateFurther creates the empty database into which the image of a further one is loaded.
func (db *Server) CreateFurther(ctx context.Context, conn *pgx.Conn, source snapshot.Database, name string) error {
	return db.createSeed(ctx, conn, name, source, "")
}

// signalEvery is the interval at which Rename terminates the sessions that are in its way.
const signalEvery = 20 * time.Millisecond

// Rename renames a database, also within a transaction, and terminates all its sessions. PostgreSQL keeps new
// ones out while it waits for those.
func (db *Server) Rename(ctx context.Context, conn *pgx.Conn, from, to string) error {
	renamed, done := context.WithCancel(ctx)
	var signalling sync.WaitGroup
	defer signalling.Wait()
	defer done()
	signalling.Go(func() {
		for tick.Sleep(renamed, signalEvery) == nil {
			if err := db.withMaintenance(ctx, func(conn *pgx.Conn) error { return catalog.SignalAll(ctx, conn, from) }); err != nil {
				db.log.Debug("cannot end the sessions of a database that is being renamed", "database", from, "err", err)
			}
		}
	})
	if _, err := conn.Exec(ctx, "ALTER DATABASE "+quoted(from)+" RENAME TO "+quoted(to)); err != nil {
		return fmt.Errorf("rename database %s to %s: %w", from, to, err)
	}
	return nil
}

// KeepAs gives a further database a local name, and opens it. It may have been closed together with the others,
// and nothing opens it under that name.
func (db *Server) KeepAs(ctx context.Context, name, kept string) error {
	conn, err := db.ConnectToServer(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if err := db.Rename(ctx, conn, name, kept); err != nil {
			return err
		}
		if err := db.In(kept).open(ctx, tx); err != nil {
			return fmt.Errorf("open database %s: %w", kept, err)
		}
		return nil
	})
}

// DropUnrecorded removes what an interrupted creation of further databases has left of an instance: it drops their
// replication slots, and puts aside those that replay was loading. It reports whether DropPutAside has work.
func (db *Server) DropUnrecorded(ctx context.Context, conn *pgx.Conn, instance string, recorded []catalog.Database) (untidy bool, err error) {
	slots := []string{}
	for _, d := range recorded {
		slots = append(slots, d.Slot(instance))
	}
	var loading map[string]string
	err = conn.QueryRow(ctx, `SELECT (SELECT jsonb_object_agg(datname, $4::text || oid) FROM pg_database WHERE starts_with(datname, $3) AND datname ~ '`+ownname.LoadingDatabase+`'),
			EXISTS (SELECT FROM pg_database WHERE datname IN ($4::text || oid, $5::text || oid)), (SELECT count(pg_drop_replication_slot(slot_name))
				FROM pg_get_replication_slots() WHERE starts_with(slot_name, $1::text || '_d') AND slot_name <> ALL ($2::text[]) AND NOT active)`,
		instance, slots, catalog.NewPrefix, catalog.OldPrefix, catalog.RejectedPrefix).Scan(&loading, &untidy, nil)
	if err != nil {
		return false, fmt.Errorf("look for databases whose creation was interrupted: %w", err)
	}
	for from, to := range loading {
		if err := db.Rename(ctx, conn, from, to); err != nil {
			return false, err
		}
	}
	return untidy || len(loading) > 0, nil
}

// DropPutAside drops the databases and origins with catalog.OldPrefix, and the sidecar's replication slots in those
// with catalog.StrayPrefix. First it gives one of these to each database with catalog.RejectedPrefix. It waits for a checkpoint.
func (db *Server) DropPutAside(ctx context.Context) error {
	conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Tidying)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	if err := db.examineRejected(ctx, conn); err != nil {
		return err
	}
	var old, strays []string
	err = conn.QueryRow(ctx, `SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datname = $1::text || oid),
			ARRAY(SELECT datname::text FROM pg_database WHERE datname = $2::text || oid),
			(SELECT count(pg_replication_origin_drop(roname)) FROM pg_replication_origin WHERE starts_with(roname, $1) AND roname ~ '`+ownname.Origin+`')`,
		catalog.OldPrefix, catalog.StrayPrefix).Scan(&old, &strays, nil)
	if err != nil {
		return fmt.Errorf("list the databases that were put aside: %w", err)
	}
	for _, name := range strays {
		if err := dropSlots(ctx, conn, name); err != nil {
			return err
		}
	}
	for _, name := range old {
		if err := dropDatabase(ctx, conn, name); err != nil {
			return err
		}
	}
	return nil
}

// examineRejected keeps as strays the rejected databases that may hold data, and has the others dropped. Their names record
// that this is due, so an examination that is interrupted is repeated.
func (db *Server) examineRejected(ctx context.Context, conn *pgx.Conn) error {
	rows, _ := conn.Query(ctx, "SELECT oid::text FROM pg_database WHERE datname = $1::text || oid", catalog.RejectedPrefix)
	oids, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("list the rejected databases: %w", err)
	}
	for _, oid := range oids {
		empty, err := db.In(catalog.RejectedPrefix + oid).knownEmpty(ctx)
		if err != nil {
			return err
		}
		name := catalog.StrayPrefix + oid
		if empty {
			name = catalog.OldPrefix + oid
		}
		if err := db.Rename(ctx, conn, catalog.RejectedPrefix+oid, name); err != nil {
			return err
		}
		if !empty {
			db.log.Warn("the database may hold data, and is kept under another name: save what you need, and drop it", "oid", oid, "kept_as", name)
		}
	}
	return nil
}

// knownEmpty reports whether the database can be entered, and has no object of a user.
func (db *Server) knownEmpty(ctx context.Context) (bool, error) {
	conn, err := db.Connect(ctx, purpose.Databases)
	// A refusal lasts, unless the server is crowded, starts or shuts down.
	if pg, refused := errors.AsType[*pgconn.PgError](err); refused && !Crowded(err) && !strings.HasPrefix(pg.Code, "57") {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer pgsession.Close(conn)
	return db.Empty(ctx, conn)
}
