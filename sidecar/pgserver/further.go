package pgserver

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
)

// In returns the same server, with a further database in the place of the first.
func (db *Server) In(name string) *Server {
	base := db.base.Copy()
	base.Database = name
	return &Server{DSN: WithDatabase(db.DSN, name), superuserDSN: WithDatabase(db.superuserDSN, name), base: base, further: true, common: db.common}
}

// StreamName returns the application_name of the stream from a further database. Only the first database's stream has
// the name of the synchronous standby.
func (db *Server) StreamName() string { return db.SessionName("stream") }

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
	err := catalog.Install(ctx, conn, catalog.Options{ClusterID: fmt.Sprintf("%016x", s.ClusterID), Region: s.Region, Shard: db.cfg.Shard, Level: max(s.LogLevel, catalog.LevelDatabases)})
	if err != nil {
		return d, err
	}
	if err := catalog.WriteIncarnation(ctx, conn, uint64(s.Incarnation)); err != nil {
		return d, err
	}
	if err := dropSlots(ctx, conn, d.Name); err != nil { // an interrupted attempt left them
		return d, err
	}
	own := catalog.Further{ID: s.ID}
	err = conn.QueryRow(ctx, `SELECT oid, pg_current_wal_flush_lsn()::text, `+PublicationMark+`
		FROM pg_copy_logical_replication_slot($2::text::name, $3::text::name), pg_database WHERE datname = current_database()`,
		catalog.DefaultPublication, instance, d.Slot(instance)).Scan(&d.OID, &own.Since, &own.Publication)
	if err != nil {
		return d, fmt.Errorf("create replication slot %s: %w", d.Slot(instance), err)
	}
	return d, catalog.WriteFurther(ctx, conn, own)
}
