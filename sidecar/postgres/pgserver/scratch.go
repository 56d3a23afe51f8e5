package pgserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"quorate/replication/catalog"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/snapshot"
)

// dropScratchWithin bounds the removal of the scratch database, which waits for a checkpoint.
const dropScratchWithin = 10 * time.Minute

func (db *Server) scratchName() string { return db.base.Database + "_quorate_try" }

func (db *Server) scratchDir() string { return db.SeedDir() + "-try" }

// TrySchema restores the schema of each replicated database into a scratch database, and drops
// that, also if ctx ends. If the sidecar is killed meanwhile, Tidy does. One caller at a time.
func (db *Server) TrySchema(ctx context.Context) error {
	if err := db.trySchemaOf(ctx, db.base.Database); err != nil {
		return err
	}
	all, err := db.Further(ctx)
	if err != nil {
		return err
	}
	for _, d := range all {
		if err := db.trySchemaOf(ctx, d.Name); err != nil {
			if object, ok := errors.AsType[*snapshot.ObjectError](err); ok {
				return &snapshot.ObjectError{Object: object.Object + " in database " + d.Name, Reason: object.Reason}
			}
			return fmt.Errorf("database %s: %w", d.Name, err)
		}
	}
	return nil
}

func (db *Server) trySchemaOf(ctx context.Context, name string) (err error) {
	bin, err := db.BinDir(ctx)
	if err != nil {
		return err
	}
	if err := db.dropScratch(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.DiscardTriedSchema(context.WithoutCancel(ctx))) }()
	return snapshot.TrySchema(ctx, WithDatabase(db.superuserDSN, name), snapshot.LoadConfig{
		ConnString: WithDatabase(db.superuserDSN, db.scratchName()), Name: name, BinDir: bin, Dir: db.scratchDir(), IndexMemory: db.IndexMemory(),
		Create: func(ctx context.Context, m snapshot.Manifest) error { return db.createScratch(ctx, m, name) }, Prepare: catalog.Prepare,
	})
}

// createScratch is not interrupted: the server might finish the database after dropScratch has looked.
func (db *Server) createScratch(ctx context.Context, m snapshot.Manifest, of string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dropScratchWithin)
	defer cancel()
	conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Tidying)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := m.Database.Create(ctx, conn, db.scratchName(), of, "ALLOW_CONNECTIONS false"); err != nil {
		return err
	}
	_, err = conn.Exec(ctx, fmt.Sprintf("REVOKE ALL ON DATABASE %[1]s FROM PUBLIC; GRANT CONNECT ON DATABASE %[1]s TO %[2]s; ALTER DATABASE %[1]s ALLOW_CONNECTIONS true",
		quoted(db.scratchName()), quoted(db.base.User)))
	if err != nil {
		return fmt.Errorf("close database %s to other roles: %w", db.scratchName(), err)
	}
	return nil
}

// DiscardTriedSchema drops the scratch database, which TrySchema leaves if the server fails. It must not run beside TrySchema.
func (db *Server) DiscardTriedSchema(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dropScratchWithin)
	defer cancel()
	return db.dropScratch(ctx)
}

func (db *Server) dropScratch(ctx context.Context) error {
	conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Tidying)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	return errors.Join(dropDatabase(ctx, conn, db.scratchName()), os.RemoveAll(db.scratchDir()))
}
