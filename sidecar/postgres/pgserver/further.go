package pgserver

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/preflight"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// In returns the same server, with a further database instead of the first.
func (db *Server) In(name string) *Server {
	base := db.base.Copy()
	base.Database = name
	return &Server{DSN: WithDatabase(db.DSN, name), superuserDSN: WithDatabase(db.superuserDSN, name), base: base, further: true, common: db.common}
}

// StreamName returns the application_name of the stream from a further database. Only the first database's stream has
// the name of the synchronous standby.
func (db *Server) StreamName() string { return db.SessionName(purpose.Stream) }

// listFurther leaves out the databases that a region is being seeded with, and those that it has replaced.
const listFurther = `SELECT coalesce(jsonb_agg(jsonb_build_object('id', m[1], 'oid', d.oid::bigint, 'name', d.datname) ORDER BY d.datname), '[]')
	FROM pg_replication_origin o, regexp_match(o.roname, '^quorate_[0-9a-f]+_d([0-9a-f]{16})_([0-9]+)$') m JOIN pg_database d ON d.oid = m[2]::oid
	WHERE NOT starts_with(d.datname, 'quorate_') AND d.datconnlimit <> -2`

// Further lists the further databases that the server has, with the names that they have there. It works while
// they are closed.
func (db *Server) Further(ctx context.Context) (all []catalog.Database, err error) {
	err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		all, err = further(ctx, conn)
		return err
	})
	return all, err
}

func further(ctx context.Context, conn globals.Conn) (all []catalog.Database, err error) {
	if err := conn.QueryRow(ctx, listFurther).Scan(&all); err != nil {
		return nil, fmt.Errorf("list the further databases: %w", err)
	}
	return all, nil
}

// EndHolders terminates the sessions that drop, rename or copy a further database. Nobody can enter it before their
// COMMIT has returned, and that waits for a sidecar which has entered all databases.
func (db *Server) EndHolders(ctx context.Context) error {
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		all, err := further(ctx, conn)
		for _, d := range all {
			err = errors.Join(err, catalog.EndHolders(ctx, conn, d.OID))
		}
		return err
	})
}

// replicated returns the server with each database that it stands for: the first one, and then all further ones.
func (db *Server) replicated(ctx context.Context, conn globals.Conn) ([]*Server, error) {
	all := []*Server{db}
	if db.further {
		return all, nil
	}
	others, err := further(ctx, conn)
	for _, d := range others {
		all = append(all, db.In(d.Name))
	}
	return all, err
}

// NewDatabaseID returns the number of a new further database.
func NewDatabaseID() entry.Database {
	var b [8]byte
	rand.Read(b[:])
	return entry.Database(binary.LittleEndian.Uint64(b[:]) | 1)
}

// FurtherSetUp says how a further database begins.
type FurtherSetUp struct {
	ClusterID   uint64
	Region      string
	Incarnation paxosgroup.Incarnation // whose first database has its replication slot already
	ID          entry.Database
	LogLevel    int
}

// SetUpFurther is SetUp for a further database, to which conn leads. The database is a further one only when
// catalog.RecordDatabase has recorded the result, which has the present name of the database.
//
// A new replication slot would wait for the running transactions of all databases. A copy of the first database's
// slot does not, and belongs to the database in which it is made.
func (db *Server) SetUpFurther(ctx context.Context, conn *pgx.Conn, s FurtherSetUp) (catalog.Database, error) {
	d, instance := catalog.Database{ID: s.ID, Name: conn.Config().Database}, InstanceName(s.Incarnation)
	err := catalog.Install(ctx, conn, catalog.Options{ClusterID: fmt.Sprintf("%016x", s.ClusterID), Region: s.Region, Shard: db.cfg.Shard, Level: s.LogLevel})
	if err != nil {
		return d, err
	}
	if err := catalog.WriteIncarnation(ctx, conn, uint64(s.Incarnation)); err != nil {
		return d, err
	}
	own := catalog.Further{ID: s.ID}
	if own.Since, err = CopySlot(ctx, conn, instance, d.Slot(instance)); err != nil {
		return d, err
	}
	if err := conn.QueryRow(ctx, "SELECT oid, "+PublicationMark+" FROM pg_database WHERE datname = current_database()", catalog.DefaultPublication).Scan(&d.OID, &own.Publication); err != nil {
		return d, err
	}
	return d, catalog.WriteFurther(ctx, conn, own)
}

// CopySlot gives the database to which conn leads a copy of the first database's replication slot, in place of the
// sidecar's slots that it has. It returns the position from which the copy is to be read.
func CopySlot(ctx context.Context, conn *pgx.Conn, first, name string) (since entry.LSN, err error) {
	if err := dropSlots(ctx, conn, conn.Config().Database); err != nil {
		return 0, err
	}
	err = conn.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn()::text FROM pg_copy_logical_replication_slot($1::text::name, $2::text::name)", first, name).Scan(&since)
	if err != nil {
		return 0, fmt.Errorf("create replication slot %s: %w", name, err)
	}
	return since, nil
}

// Adoptable lists the databases that a new cluster has yet to take over beside the first.
func (db *Server) Adoptable(ctx context.Context, first *pgx.Conn) (names []string, err error) {
	if names, err = preflight.Adoptable(ctx, first, db.Scratch()); err != nil {
		return nil, fmt.Errorf("list the server's databases: %w", err)
	}
	taken, err := further(ctx, first)
	return slices.DeleteFunc(names, func(name string) bool {
		return slices.ContainsFunc(taken, func(d catalog.Database) bool { return d.Name == name })
	}), err
}

// AllEmpty is Empty for the first database and for those that are Adoptable.
func (db *Server) AllEmpty(ctx context.Context, first *pgx.Conn) (bool, error) {
	if empty, err := db.Empty(ctx, first); err != nil || !empty {
		return false, err
	}
	names, err := db.Adoptable(ctx, first)
	if err != nil {
		return false, err
	}
	for _, name := range names {
		conn, err := db.connectTo(ctx, name, purpose.SetUp)
		if err != nil {
			return false, err
		}
		empty, err := db.Empty(ctx, conn)
		if conn.Close(ctx); err != nil || !empty {
			return false, err
		}
	}
	return true, nil
}

// GaugeOf returns what the reads of the WAL have found of one database. The first one has the server's Gauge, because its
// periodic work also concerns the roles and the other databases.
func (db *Server) GaugeOf(id entry.Database) *activity.Gauge {
	if id == entry.FirstDatabase {
		return &db.Gauge
	}
	gauge, _ := db.gauges.LoadOrStore(id, new(activity.Gauge))
	return gauge.(*activity.Gauge)
}

// ForgetGauge follows the drop of a database.
func (db *Server) ForgetGauge(id entry.Database) { db.gauges.Delete(id) }
