package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"quorate/deploy/sandbox"
)

// restoredTables is the size of the schema that part restore loads.
const restoredTables = 1000

// restoreSchema measures pg_restore -j 4 of many small tables with keys and indexes, through the gateway and beside
// PostgreSQL's quorum commit. The time ends when pg_restore does, and the replicas of both work meanwhile.
func (b *bench) restoreSchema(ctx context.Context) error {
	dir := filepath.Join(b.dir, "restore")
	_, ours, peer, err := b.startBoth(ctx, dir, "restore", sandbox.WANNone, 0)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	gateway, err := ours.gatewayIn(ours.leads, "gateway", plainText)
	if err != nil {
		return err
	}
	dump := filepath.Join(dir, "dump")
	if err := b.dumpManyTables(ctx, dump); err != nil {
		return err
	}
	bouncer, err := peer.behindBouncer(ctx)
	if err != nil {
		return err
	}
	var seconds [3]float64
	for i, c := range []contender{viaGateway{ours, gateway}, peer, bouncer} {
		if err := errors.Join(exec1(ctx, c.dsn(), "DROP SCHEMA IF EXISTS restored CASCADE"), c.settle(ctx)); err != nil { // the peer loads it twice
			return err
		}
		took, err := timed(func() error {
			return b.runProgram(ctx, "pg_restore", "--exit-on-error", "-j", "4", "-d", c.dsn(), dump)
		})
		if err != nil {
			return err
		}
		behind, err := timed(func() error { return c.settle(ctx) })
		if err != nil {
			return err
		}
		b.progress("  restore, %s: %v, and %v more until all replicas have it", c.name(), took, behind)
		seconds[i] = took.Seconds()
	}
	name := fmt.Sprintf("restore_%d_tables", restoredTables)
	b.report.add(figure{name: name, quorate: seconds[0], peer: seconds[1], target: "<=3.5", unit: "s", peerIs: peer.is()},
		figure{name: name + bouncerSuffix, quorate: seconds[0], peer: seconds[2], target: "<=3.5", unit: "s", peerIs: bouncer.is()})
	return nil
}

// dumpManyTables writes a dump of tables that each have ten rows, a serial key and a second index.
func (b *bench) dumpManyTables(ctx context.Context, file string) error {
	s, _, stop, err := b.bareServer(ctx, "dumped")
	if err != nil {
		return err
	}
	defer stop()
	dsn := s.DSN("postgres")
	err = exec1(ctx, dsn, fmt.Sprintf(`DO $$ BEGIN CREATE SCHEMA restored; FOR i IN 1..%d LOOP
		EXECUTE format('CREATE TABLE restored.t%%s (id bigserial PRIMARY KEY, name text NOT NULL, at timestamptz DEFAULT now());
			CREATE INDEX ON restored.t%%1$s (name); INSERT INTO restored.t%%1$s (name) SELECT generate_series(1, 10)', i);
		COMMIT; END LOOP; END $$`, restoredTables))
	if err != nil {
		return err
	}
	return b.runProgram(ctx, "pg_dump", "--format=custom", "--schema=restored", "--file", file, dsn)
}

// runProgram runs one of PostgreSQL's programs, or a program with an absolute path.
func (b *bench) runProgram(ctx context.Context, name string, args ...string) error {
	if !filepath.IsAbs(name) {
		name = filepath.Join(b.pgBin, name)
	}
	if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", filepath.Base(name), strings.Join(args, " "), err, out)
	}
	return nil
}
