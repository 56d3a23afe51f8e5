package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"quorate/deploy/sandbox"
)

// The bounds of a sidecar's resident memory, in MiB.
const (
	memoryRestMax = 128
	memoryLoadMax = 256
)

// memoryRest is how long nobody writes before the memory at rest is read.
const memoryRest = 10 * time.Second

// memory measures the largest sidecar of five: its peak under load and while a region is seeded,
// and what it holds when these and some failovers are over.
func (b *bench) memory(ctx context.Context) error {
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "memory"), sandbox.WANGlobal, replicas)
	if err != nil {
		return err
	}
	defer c.stop()
	last := c.names[len(c.names)-1]
	for _, step := range []struct {
		name, field string
		bound       float64
		do          func() error
	}{
		{"load", peakField, memoryLoadMax, func() error {
			if err := b.initTPCB(ctx, c.dsn(), b.memoryScale); err != nil {
				return err
			}
			_, err := b.pgbench(ctx, c.dsn(), tpcb, many, b.loadSeconds)
			return err
		}},
		{"seeding", peakField, memoryLoadMax, func() error {
			if err := c.Wipe(ctx, last); err != nil {
				return err
			}
			return c.StartRegion(ctx, last)
		}},
		{"rest", residentField, memoryRestMax, func() error {
			if err := createBeat(ctx, c); err != nil {
				return err
			}
			for range 3 {
				if _, err := b.kill(ctx, c); err != nil {
					return err
				}
			}
			sleep(ctx, memoryRest)
			return nil
		}},
	} {
		b.progress("memory: %s", step.name)
		if err := step.do(); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		if err := c.decoded(ctx); err != nil {
			return err
		}
		most, err := c.largest(ctx, step.field)
		if err != nil {
			return err
		}
		b.report.add(figure{name: "memory_" + step.name, quorate: most, peer: step.bound, target: "<=1", unit: "MiB",
			peerIs: fmt.Sprintf("the bound; the largest sidecar, %d rows", b.memoryScale*100_000)})
	}
	return nil
}

// largest returns the memory of the largest sidecar, and resets the peaks.
func (c *quorateCluster) largest(ctx context.Context, field string) (most float64, err error) {
	for _, r := range c.Status(ctx).Regions {
		mebibytes, err := memoryOf(r.SidecarPID, field)
		if err != nil {
			return 0, err
		}
		most = max(most, mebibytes)
		if err := resetPeak(r.SidecarPID); err != nil {
			return 0, fmt.Errorf("reset the peak of %s: %w", r.Region, err)
		}
	}
	return most, nil
}

// resetPeak makes the peak of a process's memory its present size.
func resetPeak(pid int) error {
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0)
}

// Fields of /proc/PID/status.
const (
	residentField = "VmRSS:"
	peakField     = "VmHWM:"
)

// memoryOf returns a field of a process in MiB.
func memoryOf(pid int, field string) (float64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, line, _ := strings.Cut(string(b), field)
	var kilobytes float64
	if _, err := fmt.Sscan(line, &kilobytes); err != nil {
		return 0, fmt.Errorf("read the memory of process %d: %w", pid, err)
	}
	return kilobytes / 1024, nil
}
