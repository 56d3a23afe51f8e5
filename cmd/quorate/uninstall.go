package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"quorate/replication/catalog"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/site"
)

func uninstallCommand() *cobra.Command {
	var writable bool
	cmd := command("uninstall", "Remove everything that Quorate installed in the databases",
		`Remove everything that Quorate installed in the databases and on the server:
triggers, schemas, publication, replication slots and origins, and the settings it
changed. User data stays. Stop the sidecar first.

If the cluster has another region with a database, it may go on without this one. So
the databases' sessions are ended, no COMMIT that waits is acknowledged, and the
databases are left read-only. --writable says that this copy goes on instead; it can also
be given later. With it, in the only region with a database, and in a restored copy,
clients may go on reading and writing, and COMMIT no longer waits.

If it fails or is interrupted, run it again: until then the server may refuse clients.`,
		`  systemctl stop quorate && quorate uninstall --config /etc/quorate/region.yaml`,
		func(cmd *cobra.Command, at site.Site, cfg config.Config) error {
			if err := requireApart(cmd, at, cfg); err != nil {
				return err
			}
			return uninstall(cmd.Context(), cfg, writable, cmd.OutOrStdout())
		})
	cmd.Flags().BoolVar(&writable, "writable", false, "this copy of the database goes on, and no other region does: let it take writes")
	return cmd
}

func uninstall(ctx context.Context, cfg config.Config, writable bool, out io.Writer) error {
	if !cfg.Own().HasDatabase() {
		return errNoDatabase(cfg)
	}
	db, err := pgserver.New(pgserver.Config{Postgres: cfg.Postgres, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer db.Close()
	// The sidecar may have closed the database, and nobody else would open it. connect tells what is wrong with the server.
	shut, _ := db.OpenForSession(ctx)
	readOnly, names := false, db.DatabaseName()
	err = withDatabase(ctx, cfg, func(conn *pgx.Conn) error {
		further, err := catalog.Databases(ctx, conn)
		if err != nil {
			return err
		}
		for _, d := range further {
			names += ", " + d.Name
		}
		if readOnly, err = leave(ctx, cfg, db, conn, writable); err != nil {
			return fmt.Errorf("%w\nRemove the cause, and run this command again: it goes on where it has stopped", err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "uninstalled from database %s\n"+
		"If the region leaves for good, remove %s as well. If it will be re-seeded, keep that directory: the region still votes with it.\n", names, cfg.DataDir)
	if readOnly {
		fmt.Fprintln(out, "The database is read-only, because the cluster may go on without it: take this server out of the applications' lists of hosts.\n"+
			"Only if this copy goes on instead of the cluster, repeat the command with --writable.")
	}
	if !shut {
		return nil
	}
	fmt.Fprintln(out, "the database was closed, because it was to be repaired or replaced, and is open again: it may hold transactions that the other regions do not have")
	return db.AllowConnections(ctx)
}

// leave uninstalls, and reports whether it leaves the database read-only.
// A former leader that stayed writable would be a second writer.
func leave(ctx context.Context, cfg config.Config, db *pgserver.Server, conn *pgx.Conn, writable bool) (readOnly bool, err error) {
	if err := catalog.AwaitNoSidecar(ctx, conn); err != nil {
		return false, err
	}
	left, err := catalog.HasLeft(ctx, conn)
	if err != nil {
		return false, err
	}
	serves, err := catalog.ServesRegion(ctx, conn)
	if err != nil {
		return false, err
	}
	if !writable && serves && (left || !isOnlyDatabase(cfg)) {
		if left, err = true, stopWrites(ctx, db, conn); err != nil {
			return false, err
		}
	}
	if err := catalog.Uninstall(ctx, conn, catalog.UninstallOptions{}); err != nil || !left || !writable {
		return left, err
	}
	return false, catalog.ClearLeft(ctx, conn)
}

// stopWrites closes the database for as long as it takes to end its sessions, so that all later ones are read-only.
func stopWrites(ctx context.Context, db *pgserver.Server, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := db.ShutOut(ctx); err != nil && !errors.Is(err, catalog.ErrReleased) {
		return err
	}
	if err := catalog.MarkLeft(ctx, conn); err != nil {
		return err
	}
	return db.AllowConnections(ctx)
}

// isOnlyDatabase reports whether this region is known to be the only one of its cluster with a database.
func isOnlyDatabase(cfg config.Config) bool {
	if followRecord(&cfg) != nil || cfg.ClusterRecord && cfg.Record() == nil {
		return false // the cluster may have outgrown the file
	}
	regions := cfg.Staying()
	return slices.ContainsFunc(regions, func(r config.Region) bool { return r.Name == cfg.Region }) &&
		!slices.ContainsFunc(regions, func(r config.Region) bool { return r.Name != cfg.Region && r.HasDatabase() })
}
