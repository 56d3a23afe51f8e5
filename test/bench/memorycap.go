package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox"
)

// The additions of the manual to memoryLoadMax, in MiB.
const (
	memoryOfFeed    = 128
	memoryOfSession = 1.0 / 16
)

var cappedCases = flag.String("memory-cases", "", "part memorycap: only the cases whose name matches")

// cappedCase is a way to strain the sidecars of three regions.
type cappedCase struct {
	name   string
	bound  float64 // in MiB
	feed   bool
	strain func(context.Context, *cappedCluster) error
}

// memoryCap measures the peak of the largest sidecar, under a cap of the memory that the manual asks for.
func (b *bench) memoryCap(ctx context.Context) error {
	only, err := regexp.Compile(*cappedCases)
	if err != nil {
		return fmt.Errorf("-memory-cases: %w", err)
	}
	var errs []error
	for _, c := range []cappedCase{
		{"20_shards", memoryLoadMax, false, writeInShards},
		{"16_databases", memoryLoadMax, false, writeInDatabases},
		{"stalled_slot", memoryLoadMax, false, stallSlot},
		{"stalled_feed", memoryLoadMax + memoryOfFeed, true, stallFeed},
		{"2000_clients", memoryLoadMax + crowdClients*memoryOfSession, false, reconnectCrowd},
	} {
		if !only.MatchString(c.name) {
			continue
		}
		b.progress("memorycap: %s", c.name)
		if err := b.measureCapped(ctx, c); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", c.name, err))
		}
	}
	return errors.Join(errs...)
}

func (b *bench) measureCapped(ctx context.Context, of cappedCase) error {
	// A sidecar would take this share from the limit of its cgroup.
	if err := os.Setenv("GOMEMLIMIT", fmt.Sprintf("%.0fMiB", of.bound*4/5)); err != nil {
		return err
	}
	defer os.Unsetenv("GOMEMLIMIT")
	o := quorateOptions(filepath.Join(b.dir, "memorycap-"+of.name), sandbox.WANGlobal, 3)
	o.Feed = &of.feed
	o.Settings["consensus.lease_duration"] = "6s" // all regions share the processors that the strain saturates
	o.PostgresSettings = map[string]string{"max_replication_slots": "40", "max_wal_senders": "20", "max_connections": strconv.Itoa(crowdClients + 200)}
	started, err := b.startQuorateAs(ctx, o)
	if err != nil {
		return err
	}
	defer started.stop()
	c := &cappedCluster{quorateCluster: started, bound: of.bound, pids: map[string]int{}, peaks: map[string]float64{}}
	if err := c.capNew(ctx); err != nil {
		return err
	}
	err = errors.Join(of.strain(ctx, c), c.notePeaks())
	for _, region := range c.names {
		b.progress("  %s: %.0f MiB", region, c.peaks[region])
	}
	if err != nil {
		return err
	}
	b.report.add(figure{name: "memory_" + of.name, quorate: slices.Max(slices.Collect(maps.Values(c.peaks))), peer: of.bound, target: "<=1", unit: "MiB",
		peerIs: "the manual's bound; the largest sidecar"})
	return nil
}

// cappedCluster has sidecars whose collectors keep to a bound, and which crash if they map twice as much.
type cappedCluster struct {
	*quorateCluster
	bound float64
	pids  map[string]int     // of the sidecars that have the cap, by region
	peaks map[string]float64 // by region, over all its sidecars
}

// capNew sets the cap of each sidecar that has none.
func (c *cappedCluster) capNew(ctx context.Context) error {
	for _, r := range c.regions(ctx) {
		if c.pids[r.Region] != 0 {
			continue
		}
		mapped, err := memoryOf(r.SidecarPID, "VmData:")
		if err != nil {
			return err
		}
		used, err := memoryOf(r.SidecarPID, "RssAnon:")
		if err != nil {
			return err
		}
		// The limit counts addresses. The runtime maps tables of which it touches little, and keeps what it has freed mapped.
		bytes := uint64(mapped-used+2*c.bound) << 20
		if err := unix.Prlimit(r.SidecarPID, unix.RLIMIT_DATA, &unix.Rlimit{Cur: bytes, Max: bytes}, nil); err != nil {
			return fmt.Errorf("cap the memory of %s: %w", r.Region, err)
		}
		c.pids[r.Region] = r.SidecarPID
	}
	return nil
}

// notePeaks fails if a sidecar has ended by itself.
func (c *cappedCluster) notePeaks() error {
	for region, pid := range c.pids {
		peak, err := memoryOf(pid, peakField)
		if err != nil {
			return fmt.Errorf("the sidecar of %s has ended: %w", region, err)
		}
		c.peaks[region] = max(c.peaks[region], peak)
	}
	return nil
}

// without kills a region, and starts it again when the work is done.
func (c *cappedCluster) without(ctx context.Context, region string, work func() error) error {
	if err := c.notePeaks(); err != nil {
		return err
	}
	delete(c.pids, region)
	if err := c.Kill(ctx, region, sandbox.Both); err != nil {
		return err
	}
	if err := work(); err != nil {
		return err
	}
	if err := c.StartRegion(ctx, region); err != nil {
		return err
	}
	return await(ctx, time.Minute, "the sidecar of "+region, func() error { return c.capNew(ctx) })
}
