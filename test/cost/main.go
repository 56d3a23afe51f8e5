package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox"
	"quorate/sidecar/checks/schemaproof"
	"quorate/sidecar/shard/pacing"
)

// runMax only ends a run that hangs.
const runMax = time.Hour

// The parts that -only can name.
const (
	regionsPart      = "regions"
	instructionsPart = "instructions"
	migrationPart    = "migration"
	tenantsPart      = "tenants"
	furtherPart      = "further"
	memoryPart       = "memory"
	consumersPart    = "consumers"
)

var parts = []string{regionsPart, instructionsPart, furtherPart, migrationPart, tenantsPart, memoryPart, consumersPart}

// options are the flags.
type options struct {
	program string
	only    string
	tables  int
	all     bool
	verbose bool
}

func (o options) counts(part string) bool { return o.only == "" || o.only == part }

func main() {
	var o options
	flag.StringVar(&o.program, "quorate", "bin/quorate", "the sidecar's program")
	flag.StringVar(&o.only, "only", "", "count only one part: "+strings.Join(parts, ", "))
	flag.BoolVar(&o.all, "all", false, "count the whole grid, as a release does")
	flag.IntVar(&o.tables, "tables", 1000, "how many other tables the database has at the second migration")
	flag.BoolVar(&o.verbose, "v", false, "list the queries behind each figure")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "cost:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) (err error) {
	if !slices.ContainsFunc(parts, o.counts) {
		return fmt.Errorf("-only is one of %s, not %q", strings.Join(parts, ", "), o.only)
	}
	valgrind, err := exec.LookPath("valgrind")
	if err != nil && o.counts(instructionsPart) {
		return fmt.Errorf("%w: run deploy/setup.sh valgrind", err)
	}
	if o.program, err = filepath.Abs(o.program); err != nil {
		return err
	}
	report, err := newReport(os.Stdout, limits(o.all))
	if err != nil {
		return err
	}
	// With pacing, the load of the machine would decide how many commits share a batch of replay.
	// The clock would also decide on which figure the proof of the schema falls. Its snapshot keeps old row versions from being
	// pruned and its commands invalidate caches, which makes a batch of replay up to 12 % dearer for as long as it runs.
	if err := errors.Join(os.Setenv(pacing.Variable, "off"), os.Setenv(schemaproof.Variable, "off")); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, runMax)
	defer cancel()

	// These two sandboxes mostly wait, so they run side by side.
	var waiting errgroup.Group
	var further furtherCost
	if o.counts(regionsPart) || o.counts(instructionsPart) {
		waiting.Go(func() error {
			return inDirectory(func(dir string) error { return countCommits(ctx, dir, valgrind, o, report) })
		})
	}
	if o.counts(furtherPart) {
		waiting.Go(func() error {
			return inDirectory(func(dir string) (err error) {
				further, err = countFurther(ctx, dir, o.program)
				return err
			})
		})
	}
	if err := waiting.Wait(); err != nil {
		return err
	}
	if o.counts(furtherPart) {
		further.report(report, o.verbose)
	}
	if o.counts(migrationPart) { // in a sandbox of its own, so that its tables and its tracking change no other figure
		err := inDirectory(func(dir string) error {
			c, err := startCluster(ctx, dir, o.program, "all")
			if err != nil {
				return err
			}
			return errors.Join(c.countMigrations(ctx, report, o.tables, o.verbose), c.stop(ctx))
		})
		if err != nil {
			return err
		}
	}
	if o.counts(tenantsPart) {
		if err := inDirectory(func(dir string) error { return countTenants(ctx, dir, report) }); err != nil {
			return err
		}
	}
	if o.counts(memoryPart) {
		if err := inDirectory(func(dir string) error { return countMemory(ctx, dir, o.program, report) }); err != nil {
			return err
		}
	}
	if o.counts(consumersPart) {
		if err := inDirectory(func(dir string) error { return countConsumers(ctx, dir, o.program, report) }); err != nil {
			return err
		}
	}
	return report.verdict(o.only == "")
}

// countCommits counts in a sandbox, and then on the server of its leader.
func countCommits(ctx context.Context, dir, valgrind string, o options, report *report) error {
	c, err := startCluster(ctx, dir, o.program, "top")
	if err != nil {
		return err
	}
	var viewed viewsWAL
	if o.counts(regionsPart) {
		if err = c.count(ctx, report, o.verbose); err == nil {
			viewed, err = c.countViews(ctx)
		}
	}
	if err = errors.Join(err, c.stop(ctx)); err == nil && viewed != nil {
		err = reportViews(ctx, c.regions[1].DataDirs["postgres"], viewed, report)
	}
	if err != nil || !o.counts(instructionsPart) {
		return err
	}
	// Neither disturbs the other's counts, and each keeps one processor busy.
	var plain counts
	var rows []row
	counting, ctx := errgroup.WithContext(ctx)
	counting.Go(func() (err error) {
		plain, err = countInstructions(ctx, valgrind, c.regions[0].DataDirs["postgres"], c.database, o.all, report)
		return err
	})
	counting.Go(func() error {
		return inDirectory(func(dir string) (err error) {
			rows, err = countLive(ctx, dir, o.program, valgrind, o.all)
			return err
		})
	})
	if err := counting.Wait(); err != nil {
		return err
	}
	for _, r := range rows {
		r.report(report, plain)
	}
	return nil
}

// inDirectory calls f with a directory for a sandbox, and removes all of its files afterwards.
func inDirectory(f func(dir string) error) (err error) {
	dir, err := os.MkdirTemp("", "quorate-cost-")
	if err != nil {
		return err
	}
	defer func() {
		if d, loadErr := sandbox.Load(dir); loadErr == nil {
			err = errors.Join(err, os.RemoveAll(d.PostgresRoot))
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	if err := os.Chmod(dir, 0o755); err != nil { // for the servers' user
		return err
	}
	return f(dir)
}
