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
	"syscall"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/pacing"
)

// runMax only ends a run that hangs.
const runMax = 15 * time.Minute

// The parts that -only can name.
const (
	regionsPart      = "regions"
	instructionsPart = "instructions"
)

func main() {
	program := flag.String("quorate", "bin/quorate", "the sidecar's program")
	only := flag.String("only", "", "count only one part: "+regionsPart+" or "+instructionsPart)
	verbose := flag.Bool("v", false, "list the queries behind each figure")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *program, *only, *verbose)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "cost:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, program, only string, verbose bool) (err error) {
	if only != "" && only != regionsPart && only != instructionsPart {
		return fmt.Errorf("-only is %s or %s, not %q", regionsPart, instructionsPart, only)
	}
	valgrind, err := exec.LookPath("valgrind")
	if err != nil {
		return fmt.Errorf("%w: run deploy/setup.sh valgrind", err)
	}
	if program, err = filepath.Abs(program); err != nil {
		return err
	}
	report, err := newReport(os.Stdout, limitsFile)
	if err != nil {
		return err
	}
	// With pacing, the load of the machine would decide how many commits share a batch of replay.
	if err := os.Setenv(pacing.Variable, "off"); err != nil {
		return err
	}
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
	ctx, cancel := context.WithTimeout(ctx, runMax)
	defer cancel()

	c, err := startCluster(ctx, dir, program)
	if err != nil {
		return err
	}
	if only != instructionsPart {
		err = c.count(ctx, report, verbose)
	}
	if err := errors.Join(err, c.stop(ctx)); err != nil {
		return err
	}
	if only != regionsPart {
		if err := countInstructions(ctx, valgrind, c.regions[0].DataDirs["postgres"], c.database, report); err != nil {
			return err
		}
	}
	return report.verdict(only == "")
}
