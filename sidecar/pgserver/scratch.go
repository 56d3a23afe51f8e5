package pgserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"quorate/replication/catalog"
	"quorate/snapshot"
)

// dropScratchWithin bounds the removal of the scratch database, which waits for a checkpoint.
const dropScratchWithin = 10 * time.Minute

func (db *Server) scratchName() string { return db.base.Database + "_quorate_try" }

func (db *Server) scratchDir() string { return db.SeedDir() + "-try" }

// TrySchema restores the schema of the replicated database into a scratch database, and drops
// that, also if ctx ends. If the sidecar is killed meanwhile, Tidy does. One caller at a time.
func (db *Server) TrySchema(ctx context.Context) (err error) {
	bin, err := db.BinDir(ctx)
	if err != nil {
		return err
	}
	if err := db.dropScratch(ctx); err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dropScratchWithin)
		defer cancel()
		err = errors.Join(err, db.dropScratch(ctx))
	}()
	return snapshot.TrySchema(ctx, WithDatabase(db.superuserDSN, db.base.Database), snapshot.LoadConfig{
		ConnString: WithDatabase(db.superuserDSN, db.scratchName()), Name: db.base.Database, BinDir: bin, Dir: db.scratchDir(),
		Create: db.createScratch, Prepare: catalog.Prepare,
	})
}

// createScratch is not interrupted: the server might finish the database after dropScratch has looked.
func (db *Server) createScratch(ctx context.Context, m snapshot.Manifest) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dropScratchWithin)
	defer cancel()
	conn, err := db.connectTo(ctx, maintenanceDatabase, "tidying")
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := m.Database.Create(ctx, conn, db.scratchName(), db.base.Database, "ALLOW_CONNECTIONS false"); err != nil {
		return err
	}
	_, err = conn.Exec(ctx, fmt.Sprintf("REVOKE ALL ON DATABASE %[1]s FROM PUBLIC; GRANT CONNECT ON DATABASE %[1]s TO %[2]s; ALTER DATABASE %[1]s ALLOW_CONNECTIONS true",
		quoted(db.scratchName()), quoted(db.base.User)))
	if err != nil {
		return fmt.Errorf("close database %s to other roles: %w", db.scratchName(), err)
	}
	return nil
}

func (db *Server) dropScratch(ctx context.Context) error {
	conn, err := db.connectTo(ctx, maintenanceDatabase, "tidying")
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	return errors.Join(dropDatabase(ctx, conn, db.scratchName()), os.RemoveAll(db.scratchDir()))
}
