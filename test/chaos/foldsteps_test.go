package chaos

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
)

// TestKilledAtEachStepOfFold kills the sidecar that acts at each step of folding and
// unfolding a shard, while clients write in main and in the shard. The other regions must
// finish what they find begun, and take writes of both before the killed one is back. In the
// end no acknowledged row may be lost or doubled.
func TestKilledAtEachStepOfFold(t *testing.T) {
	postgrestest.SkipIfShort(t)
	needRelease(t, "builds a second sidecar")
	killAtEachStep(t, 3, shardPoints, func(*run) {})
}

// TestKilledAtEachStepOfJoin does the same at each step in which a tenant's schema joins a shard, while clients write in that schema.
func TestKilledAtEachStepOfJoin(t *testing.T) {
	postgrestest.SkipIfShort(t)
	needRelease(t, "builds a second sidecar")
	killAtEachStep(t, 3, joinPoints, func(r *run) { r.features = features{withShards, withTenants} })
}

// startWithPoints starts a cluster whose sidecars can be killed at the points.
func startWithPoints(t *testing.T, regions int) *run {
	o := options()
	o.Regions = regions
	if o.Quorate = cmp.Or(*quorate, os.Getenv(cluster.DaemonVariable)); o.Quorate == "" {
		o.Quorate = mutations(t).BuildSidecar()
	}
	return startUnderFaults(t, o)
}

// killAtEachStep goes through points in a cluster with two shards, which prepare gets first.
func killAtEachStep(t *testing.T, regions int, steps []point, prepare func(*run)) {
	r := startWithPoints(t, regions)
	defer r.report()
	prepare(r)
	r.works = workloads(r)
	r.split(2)
	for _, s := range r.shards {
		s.works = slices.DeleteFunc(s.works, func(w workload) bool {
			switch w.(type) {
			case *stamps, *bank, *tenants, buyers, purchases:
				return false
			}
			return true // more would keep the processors from what is tested
		})
	}
	r.createTables()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
	defer cancel()
	l := r.start(1)
	defer func() { l.stop() }()
	for _, p := range steps {
		if r.broken() > 0 {
			return
		}
		t.Run(p.name, func(*testing.T) { r.killAtStep(ctx, p) })
	}
	l.stop()
	r.check(ctx)
	r.resetAll(ctx)
}

// killAtStep kills the sidecar that comes to a step, and starts it again when the others have
// taken writes of all shards.
func (r *run) killAtStep(ctx context.Context, p point) {
	if err := r.eventually(ctx, *within, r.spread); err != nil {
		r.violate("before %q: the shard cannot be led where it belongs: %v", p.name, err)
		return
	}
	// Odd: the server runs on. Asked for is the region that leads neither.
	mend, err := atPoint(p, *within)(ctx, r, fault{kind: p.name, role: p.role, n: 5})
	if err != nil {
		r.violate("%q: %v", p.name, err)
		return
	}
	killed := time.Now()
	r.note("killed at %q", p.name)
	if err := r.eventually(ctx, *within, func(context.Context) error { return r.writtenSince(killed) }); err != nil {
		r.violate("killed at %q: %v: %s", p.name, err, r.states(ctx))
		return
	}
	r.note("written in all shards after %v", time.Since(killed).Round(time.Millisecond))
	if err := mend(ctx); err != nil {
		r.violate("after %q: %v", p.name, err)
	}
}

// writtenSince returns an error that names the shards of which no write was acknowledged.
func (r *run) writtenSince(then time.Time) error {
	var silent []string
	for _, s := range r.shards {
		if s.lastAcknowledged().Before(then) {
			silent = append(silent, s.shard)
		}
	}
	if len(silent) > 0 {
		return fmt.Errorf("no write was acknowledged in %s", strings.Join(silent, ", "))
	}
	return nil
}
