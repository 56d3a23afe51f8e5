package seeding

import (
	"context"

	"quorate/replication/catalog"
	"quorate/replication/sequence"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/snapshot"
)

// loadFurther directs a further database of an image into a seed database of its own.
func (s *Seeder) loadFurther(image *Image, d snapshot.FurtherDatabase, cfg *snapshot.LoadConfig) {
	cfg.ConnString = s.Server.FurtherSeed(d.ID).SuperuserDSN()
	cfg.Create = func(ctx context.Context, m snapshot.Manifest) error {
		return s.Server.CreateFurtherSeed(ctx, d.ID, m.Database)
	}
	cfg.Found = func(ctx context.Context, m snapshot.Manifest) error { return s.foundFurther(ctx, image, d, m.LogLevel) }
}

// foundFurther sets up the seed of a further database, after found has set up that of the first.
func (s *Seeder) foundFurther(ctx context.Context, image *Image, d snapshot.FurtherDatabase, logLevel int) error {
	to, err := s.Server.FurtherSeed(d.ID).Connect(ctx, purpose.Seeding)
	if err != nil {
		return err
	}
	defer to.Close(context.WithoutCancel(ctx))
	record, err := s.Server.SetUpFurther(ctx, to, pgserver.FurtherSetUp{ClusterID: s.ClusterID, Region: s.Region.Region, Incarnation: image.incarnation, ID: d.ID, LogLevel: logLevel})
	if err != nil {
		return err
	}
	if err := sequence.Remember(ctx, to); err != nil {
		return err
	}
	first, err := s.Server.ConnectToSeed(ctx)
	if err != nil {
		return err
	}
	defer first.Close(context.WithoutCancel(ctx))
	record.Name = d.Name
	return catalog.RecordDatabase(ctx, first, pgserver.InstanceName(image.incarnation), record)
}
