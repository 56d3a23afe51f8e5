package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
)

// guard fails a test in which a region could not apply an entry or needed a new copy, unless the
// test has allowed that. Such a region recovers by itself, after which AwaitEqual sees nothing
// wrong. A panic of a sidecar always fails the test. The guard reads files only, so regions may be
// down when the test ends.
type guard struct {
	t   testing.TB
	dir string

	mu        sync.Mutex
	unlimited map[incidentKind]bool
	regions   map[string]*guardedRegion

	losesSchemaChanges bool // See AllowLostSchemaChanges.
}

// guardedRegion is where a region's evidence is, and what the test has allowed the region.
type guardedRegion struct {
	logFile    string
	wipes      []int64 // wipes has the size of the log at each wipe.
	allowances []*allowance
	searched   int64 // searched is the offset before which the log has no panic.
}

// allowance permits one incident that begins within a range of offsets in the sidecar's log.
type allowance struct {
	kind        incidentKind
	from, until int64
}

// guards has the guard of each directory, because a test may attach to one sandbox several times.
var guards sync.Map

// watch has the test fail at its end if the guard objects. The copies that regions have taken
// so far are their first ones, and are allowed.
func (c *Cluster) watch() {
	g := &guard{t: c.t, dir: c.Dir, unlimited: map[incidentKind]bool{}, regions: map[string]*guardedRegion{}}
	known, watched := guards.LoadOrStore(c.Dir, g)
	c.guard = known.(*guard)
	if watched {
		return
	}
	for _, name := range slices.Concat(c.Names, c.Gateways) {
		r := g.add(name, filepath.Join(c.Dir, name, "log", "quorate.log"))
		r.allowances = append(r.allowances, &allowance{newCopy, 0, c.logSize(r)})
	}
	c.t.Cleanup(func() {
		guards.Delete(c.Dir)
		if err := g.check(); err != nil {
			c.t.Error(err)
		}
	})
}

// watchJoining adds a region outside the sandbox to the guard, and allows its first copy.
func (c *Cluster) watchJoining(name, logFile string) {
	c.guard.mu.Lock()
	defer c.guard.mu.Unlock()
	if c.guard.regions[name] == nil {
		c.guard.add(name, logFile).allowances = []*allowance{{newCopy, 0, math.MaxInt64}}
	}
}

func (g *guard) add(name, logFile string) *guardedRegion {
	g.regions[name] = &guardedRegion{logFile: logFile}
	return g.regions[name]
}

func (c *Cluster) logSize(r *guardedRegion) int64 {
	info, err := os.Stat(r.logFile)
	if errors.Is(err, fs.ErrNotExist) { // The sidecar has not started yet.
		return 0
	}
	if err != nil {
		c.t.Error(err)
		return 0
	}
	return info.Size()
}

// AllowStop lets replay stop at one entry in each of the regions, from this call until the test
// ends. A stop that ends with a new copy needs AllowCopy too. Call it before the cause of the stop.
func (c *Cluster) AllowStop(regions ...string) {
	c.t.Helper()
	c.allow(replayStop, regions)
}

// AllowCopy lets each of the regions take one new copy, from this call until the test ends. Call
// it before the cause of the copy. Wipe allows the copy that follows it.
func (c *Cluster) AllowCopy(regions ...string) {
	c.t.Helper()
	c.allow(newCopy, regions)
}

// AllowLostSchemaChanges lets a former leader take a new copy if it had committed a schema change that no majority
// has. Any other cause of a copy still fails the test.
func (c *Cluster) AllowLostSchemaChanges() {
	c.guard.mu.Lock()
	defer c.guard.mu.Unlock()
	c.guard.losesSchemaChanges = true
}

func (c *Cluster) allow(kind incidentKind, regions []string) {
	c.t.Helper()
	c.guard.mu.Lock()
	defer c.guard.mu.Unlock()
	for _, name := range regions {
		r := c.guard.regions[name]
		if r == nil {
			c.t.Errorf("no region %s", name)
			continue
		}
		a := &allowance{kind, c.logSize(r), math.MaxInt64}
		r.allowances = append(r.allowances, a)
		if c.subtest { // What a scenario has not used is not left to the next one.
			c.t.Cleanup(func() {
				c.guard.mu.Lock()
				defer c.guard.mu.Unlock()
				a.until = c.logSize(r)
			})
		}
	}
}

// Wipe kills a region, destroys its data, and allows the copy that it needs afterwards.
func (c *Cluster) Wipe(ctx context.Context, name string) (err error) {
	if c.client != nil {
		err = c.client.Wipe(ctx, name)
	} else {
		err = c.Supervisor.Wipe(ctx, name)
	}
	c.guard.mu.Lock()
	defer c.guard.mu.Unlock()
	if r := c.guard.regions[name]; r != nil && err == nil {
		size := c.logSize(r)
		if !slices.Contains(r.wipes, size) { // A second wipe without a start needs no second copy.
			r.wipes, r.allowances = append(r.wipes, size), append(r.allowances, &allowance{newCopy, size, math.MaxInt64})
		}
	}
	return err
}

// check returns the panics, the incidents that were not allowed, and the evidence that could not be read.
func (g *guard) check() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := []error{g.panics()}
	for _, name := range slices.Sorted(maps.Keys(g.regions)) {
		r := g.regions[name]
		incidents, err := readIncidents([]string{r.logFile}, filepath.Join(g.dir, name, "quorate"), r.wipes)
		if err != nil {
			all = append(all, fmt.Errorf("cannot tell whether region %s stopped or needed a new copy: %w", name, err))
		}
		// An incident uses the allowance that ends first.
		unused := slices.SortedStableFunc(slices.Values(r.allowances), func(a, b *allowance) int { return cmp.Compare(a.until, b.until) })
		for _, found := range incidents {
			if found.overtaken || found.lostSchemaChange && g.losesSchemaChanges {
				g.t.Logf("former leader %s %s: %.300s", name, found.kind, found.detail)
				continue
			}
			i := slices.IndexFunc(unused, func(a *allowance) bool {
				return a.kind == found.kind && a.from <= found.offset && found.offset < a.until
			})
			if i >= 0 {
				unused = slices.Delete(unused, i, i+1)
				g.t.Logf("region %s %s, as allowed: %.300s", name, found.kind, found.detail)
			} else if !g.unlimited[found.kind] {
				all = append(all, fmt.Errorf("region %s %s, which the test has not allowed: %s", name, found.kind, found.detail))
			}
		}
	}
	return errors.Join(all...)
}
