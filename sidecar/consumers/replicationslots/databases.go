package replicationslots

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Databases lists the further databases of this region.
type Databases interface {
	Databases() []catalog.Database
	// LedDatabases is the same. leads says that the list is complete.
	LedDatabases() (all []catalog.Database, leads bool)
}

// connector returns the function that opens a session with a database.
func (s *Service) connector(db entry.Database) func(context.Context) (*pgx.Conn, error) {
	return func(ctx context.Context) (*pgx.Conn, error) { return s.cfg.Connect(ctx, db, purpose.ReplicationSlots) }
}

// databaseName returns what a database is called now; empty if this region does not know that.
func (s *Service) databaseName(db entry.Database) string {
	if db == entry.FirstDatabase && s.cfg.Database != nil {
		return s.cfg.Database.DatabaseName()
	}
	for _, d := range s.cfg.Further.Databases() {
		if d.ID == db {
			return d.Name
		}
	}
	return ""
}

// dropOrphans drops the slots of databases that were dropped, as PostgreSQL does.
func (s *Service) dropOrphans(ctx context.Context) error {
	slots := s.journal.cached().Slots // read first, so that each one's database was there before the list
	present, leads := s.cfg.Further.LedDatabases()
	for _, slot := range slots {
		if !leads || slot.Database == entry.FirstDatabase || slices.ContainsFunc(present, func(d catalog.Database) bool { return d.ID == slot.Database }) {
			continue
		}
		if _, err := s.change(ctx, func(*registry) (*record, error) { return &record{Drop: slot.id()}, nil }); err != nil {
			return fmt.Errorf("drop replication slot %s, whose database was dropped: %w", slot.Name, err)
		}
		s.cfg.Logger.Info("replication slot dropped with its database", "replication_slot", slot.Name)
	}
	return nil
}
