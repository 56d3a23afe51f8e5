package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
)

// A service with a schema for each tenant migrates them one by one, so a command must not cost more with each tenant.
// This part counts on one server, with a database for each number of tables.

const (
	fewTables      = 100
	manyTables     = 3000
	tablesOfTenant = 10
)

// migrationPages are the pages of one command in each state of the cluster.
type migrationPages struct{ alone, beside, dropped float64 }

func countTenants(ctx context.Context, dir string, report *report) (err error) {
	s := postgres.Server{Dir: dir}
	if s.BinDir, err = postgres.BinDir(); err != nil {
		return err
	}
	if err := s.Init(ctx); err != nil {
		return err
	}
	return withServer(ctx, s.DataDir(), nil, func(s *countedServer) error {
		if err := s.run(ctx, "postgres", "CREATE ROLE service"); err != nil {
			return err
		}
		few, err := s.migrateBeside(ctx, fewTables)
		if err != nil {
			return err
		}
		many, err := s.migrateBeside(ctx, manyTables)
		if err != nil {
			return err
		}
		for _, f := range []struct {
			name      string
			pages, of float64
		}{
			{"tenants_growth_factor", many.beside, few.beside},
			{"tenants_shard_factor", many.beside, many.alone},
			{"tenants_dropped_factor", many.dropped, many.alone},
		} {
			report.add(f.name, f.pages/f.of, fmt.Sprintf("%.0f pages, against %.0f", f.pages, f.of))
		}
		return nil
	})
}

// migrateBeside counts in a new database. Beside shards, the migrated schema and half of the tenants are in a folded one, as
// during `paxosctl shard migrate`. The other tenants are in a shard that is apart.
func (s *countedServer) migrateBeside(ctx context.Context, tables int) (pages migrationPages, err error) {
	database := fmt.Sprint("tenants_", tables)
	folded := catalog.Placed{Name: "eu", Number: 2, Schemas: []string{"beside_warm", "beside"}, Leader: "r1", Decided: 1}
	apart := catalog.Placed{Name: "us", Number: 3, Leader: "r2", Apart: true, Decided: 1}
	var statements []string
	for _, state := range []string{"alone", "beside", "dropped"} {
		statements = append(statements, fmt.Sprintf("CREATE SCHEMA %[1]s; CREATE SCHEMA %[1]s_warm", state))
	}
	for n := range tables / tablesOfTenant {
		schema := fmt.Sprint("tenant_", n)
		shard := []*catalog.Placed{&folded, &apart}[n%2]
		shard.Schemas = append(shard.Schemas, schema)
		var create strings.Builder
		create.WriteString("CREATE SCHEMA " + schema)
		for i := range tablesOfTenant {
			fmt.Fprintf(&create, " CREATE TABLE t%d (id serial PRIMARY KEY, up integer REFERENCES t0)", i)
		}
		statements = append(statements, create.String())
	}
	if err := s.run(ctx, "postgres", "CREATE DATABASE "+database); err != nil {
		return pages, err
	}
	if err := s.run(ctx, database, statements...); err != nil {
		return pages, err
	}
	cfg, err := pgx.ParseConfig(s.DSN(database))
	if err != nil {
		return pages, err
	}
	own, err := pgsession.Connect(ctx, cfg, pgsession.Options{Name: catalog.ApplicationName + " cost"})
	if err != nil {
		return pages, err
	}
	defer own.Close(ctx)
	if err := catalog.Install(ctx, own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		return pages, err
	}
	if err := errors.Join(catalog.OpenFence(ctx, own, "main", 1, 1), s.run(ctx, database, "VACUUM ANALYZE")); err != nil {
		return pages, err
	}
	if pages.alone, err = pagesOfMigration(ctx, own, cfg, "alone"); err != nil {
		return pages, err
	}
	gate := catalog.Gate{Shard: folded.Name, Log: "main", Number: folded.Number}
	if err := errors.Join(catalog.PlaceShards(ctx, own, []catalog.Placed{folded, apart}), gate.Open(ctx, own, 1, 1, 0)); err != nil {
		return pages, err
	}
	if pages.beside, err = pagesOfMigration(ctx, own, cfg, "beside"); err != nil {
		return pages, err
	}
	dropped := []catalog.Placed{{Name: folded.Name, Number: folded.Number, Decided: 2}, {Name: apart.Name, Number: apart.Number, Decided: 2}}
	if err := catalog.PlaceShards(ctx, own, dropped); err != nil {
		return pages, err
	}
	pages.dropped, err = pagesOfMigration(ctx, own, cfg, "dropped")
	return pages, err
}

// pagesOfMigration returns the pages of one command of a mixed migration, with its COMMIT. The session has run the same in another schema.
func pagesOfMigration(ctx context.Context, own *pgx.Conn, cfg *pgx.ConnConfig, schema string) (pages float64, err error) {
	if _, err := own.Exec(ctx, "SELECT pg_stat_force_next_flush()"); err != nil { // or its pages would count later
		return 0, err
	}
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	var before float64
	for _, schema := range []string{schema + "_warm", schema} {
		commands := append(mixedCommands(schema), "DROP INDEX "+schema+".orders_0_replaces", "DROP TABLE "+schema+".pairs_0")
		for _, command := range append(commands, "SELECT pg_stat_force_next_flush()") {
			if _, err := conn.Exec(ctx, command); err != nil {
				return 0, fmt.Errorf("%s: %w", command, err)
			}
		}
		var total float64
		if err := conn.QueryRow(ctx, "SELECT pg_stat_get_db_blocks_fetched(oid) FROM pg_database WHERE datname = current_database()").Scan(&total); err != nil {
			return 0, err
		}
		pages, before = (total-before)/float64(len(commands)), total
	}
	return pages, nil
}
