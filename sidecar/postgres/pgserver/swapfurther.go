package pgserver

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/snapshot"
)

// Each further database of an image is loaded into a database of its own, which the seed of the first one records.
// Swap gives them their names in the transaction that renames the first.

// FurtherSeed returns the server with the database into which a further one is loaded.
func (db *Server) FurtherSeed(id entry.Database) *Server {
	return db.In(catalog.SeedPrefix + id.String())
}

// CreateFurtherSeed creates that database. The image brings its owner and its connection limit.
func (db *Server) CreateFurtherSeed(ctx context.Context, id entry.Database, source snapshot.Database) error {
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return db.createSeed(ctx, conn, db.FurtherSeed(id).base.Database, source, "")
	})
}

// CheckSeed returns an error if the server cannot take an image with these further databases beside what it has.
func (db *Server) CheckSeed(ctx context.Context, all []snapshot.FurtherDatabase) error {
	if len(all) == 0 {
		return nil
	}
	for _, d := range all {
		if d.Name == db.base.Database || catalog.AlwaysLocal(d.Name, nil) {
			return fmt.Errorf("the cluster has a further database %q, and that name is taken here: postgres.dsn must name the same database in all regions", d.Name)
		}
	}
	var have, used int
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT current_setting('max_replication_slots')::int, count(*) FROM pg_replication_slots").Scan(&have, &used)
	})
	if err != nil {
		return fmt.Errorf("count the replication slots: %w", err)
	}
	if needed := used + 1 + len(all); needed > have {
		return fmt.Errorf("the copy has %d databases, and the server has room for %d more replication slots: set max_replication_slots to at least %d, and restart PostgreSQL", 1+len(all), have-used, needed)
	}
	return nil
}

// seededFurther returns the further databases that the seed records, with the names that they are to get.
func (db *Server) seededFurther(ctx context.Context) ([]catalog.Database, error) {
	conn, err := db.ConnectToSeed(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	return catalog.Databases(ctx, conn)
}

// renaming is a step of Swap.
type renaming struct {
	from, to string
	stray    bool // the database is unknown to the cluster, and is kept
}

// furtherRenamings returns what makes way for the seeded databases, and then what gives them their names.
// All further databases of the old incarnation go, also those that the cluster has dropped since.
func (db *Server) furtherRenamings(ctx context.Context, conn *pgx.Conn, seeded []catalog.Database) (away, into []renaming, _ error) {
	old, err := further(ctx, conn)
	if err != nil {
		return nil, nil, err
	}
	rows, _ := conn.Query(ctx, "SELECT oid, datname::text, datconnlimit = -2 FROM pg_database ORDER BY oid")
	type database struct {
		OID     uint32
		Name    string
		Invalid bool // a DROP DATABASE was interrupted
	}
	present, err := pgx.CollectRows(rows, pgx.RowToStructByPos[database])
	if err != nil {
		return nil, nil, fmt.Errorf("list the server's databases: %w", err)
	}
	for _, d := range present {
		inTheWay := slices.ContainsFunc(seeded, func(s catalog.Database) bool { return s.Name == d.Name })
		switch {
		case d.Name == db.base.Database:
		case inTheWay && d.Invalid || slices.ContainsFunc(old, func(o catalog.Database) bool { return o.OID == d.OID }):
			away = append(away, renaming{from: d.Name, to: fmt.Sprint(catalog.OldPrefix, d.OID)})
		case inTheWay:
			away = append(away, renaming{from: d.Name, to: fmt.Sprint(catalog.StrayPrefix, d.OID), stray: true})
		}
	}
	for _, s := range seeded {
		name := db.FurtherSeed(s.ID).base.Database
		if !slices.Contains(present, database{OID: s.OID, Name: name}) {
			return nil, nil, fmt.Errorf("database %s, into which %q was loaded, is gone", name, s.Name)
		}
		into = append(into, renaming{from: name, to: s.Name})
	}
	return away, into, nil
}

// dropFurtherSlots drops the sidecar's slots of further databases, except in those that are being seeded. A
// creation that was interrupted may have left one in a database that nothing records.
func dropFurtherSlots(ctx context.Context, conn *pgx.Conn) error {
	var databases []string
	err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT DISTINCT database::text FROM pg_replication_slots
		WHERE slot_name ~ '^quorate_[0-9a-f]+_d[0-9a-f]{16}$' AND NOT starts_with(database, $1))`, catalog.SeedPrefix).Scan(&databases)
	if err != nil {
		return fmt.Errorf("list the replication slots of further databases: %w", err)
	}
	for _, name := range databases {
		if err := dropSlots(ctx, conn, name); err != nil {
			return err
		}
	}
	return nil
}

// dropFurtherLeftovers drops the further databases that a seeding has loaded in vain, and those that were
// replaced or dropped.
func dropFurtherLeftovers(ctx context.Context, conn *pgx.Conn) error {
	rows, _ := conn.Query(ctx, `SELECT datname::text FROM pg_database WHERE datname ~ ('^' || $1 || '[0-9a-f]{16}$') OR datname = $2::text || oid ORDER BY 1`,
		catalog.SeedPrefix, catalog.OldPrefix)
	left, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("list the databases that are left over: %w", err)
	}
	for _, name := range left {
		if err := dropDatabase(ctx, conn, name); err != nil {
			return err
		}
	}
	return nil
}
