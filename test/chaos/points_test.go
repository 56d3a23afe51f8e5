package chaos

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"quorate/deploy/sandbox"
)

// point is a chosen moment in the life of a commit or a region, at which the sidecar
// ends as if killed with kill -9.
type point struct {
	name string
	role role
	// provoke causes the moment if load alone does not; the second result reverts that.
	provoke injection
}

var points = []point{
	{"captured", leader, nil}, // between the local commit and its proposal
	{"proposed", leader, nil}, // between accept and chosen
	{"chosen", leader, nil},   // between chosen and confirm
	{"fragment", leader, nil}, // between the fragments of a large transaction
	{"applying", follower, nil},
	{"applied", follower, nil}, // rows are sent, and not committed
	{"promoting", follower, kill(sandbox.Sidecar)},
	{"opening", follower, kill(sandbox.Both)},
	{"handing over", leader, transfer},
	{"settling", leader, partition(1)},
	{"condemned", leader, partition(1)},
	{"undoing", leader, partition(1)}, // the commits to undo are known, and none is undone yet
	{"undone", leader, partition(1)},  // in a transaction that is not committed
	{"rewound", leader, partition(1)}, // it is committed, and the database still shut
	{"seeded", leader, loseSlots},
	{"swapping", leader, loseSlots},
	{"swapped", leader, loseSlots},
}

// shardPoints are the steps of moving a shard between logs, in their order.
var shardPoints = []point{
	{"shard draining", anybody, refold}, // its gate is closed, in the region that leads it
	{"shard closing", anybody, refold},
	{"shard closed proposed", anybody, refold},
	{"shard closed", anybody, refold},
	{"shard folding", anybody, refold}, // the region that leads main has all of it
	{"shard folded proposed", anybody, refold},
	{"shard taken in", anybody, refold}, // its gate is open there
	{"shard leaving", anybody, refold},  // its gate is closed, and nothing is on its way
	{"shard apart proposed", anybody, refold},
	{"shard apart", anybody, refold},
	{"shard opening", anybody, refold}, // the region that leads it has all of main
	{"shard opened proposed", anybody, refold},
}

// joinPoints are the steps in which a schema joins a shard, in their order. The tenants' sign-ups bring them about.
var joinPoints = []point{
	{"schemas closed", anybody, nil}, // in the region that leads main
	{"shard joined proposed", anybody, nil},
	{"schemas joined", anybody, nil},    // the entry is effective, and that region's database lacks it
	{"schemas admitting", anybody, nil}, // the region that leads the shard has advanced their sequences
	{"shard admitted proposed", anybody, nil},
	{"schemas admitted", anybody, nil}, // their tables are open in a transaction that is not committed
}

// pointEdits put the points into the copies of the sources.
var pointEdits = []edit{
	{"sidecar/shard/placing.go", "\t\t\t\treturn se.drain(draining)\n", "\t\t\t\tchaosPoint(\"shard draining\")\n\t\t\t\treturn se.drain(draining)\n"},
	{"sidecar/shard/placing.go", "\tlost := false\n", "\tchaosPoint(\"shard \" + string(p.Step) + \" proposed\")\n\tlost := false\n"},
	{"sidecar/shard/placing.go", "x.gate(se.shard), int64(ballot.Counter), int64(ballot.Replica)); err != nil {\n\t\treturn err\n\t}\n",
		"x.gate(se.shard), int64(ballot.Counter), int64(ballot.Replica)); err != nil {\n\t\treturn err\n\t}\n\tchaosPoint(\"shard taken in\")\n"},
	{"sidecar/shard/placing.go", "\tp := entry.Placement{Shard: se.shard.name, Number: uint32(se.shard.groupID), Step: entry.Closed}\n", "\tchaosPoint(\"shard closing\")\n\tp := entry.Placement{Shard: se.shard.name, Number: uint32(se.shard.groupID), Step: entry.Closed}\n"},
	{"sidecar/shard/placing.go", "\tse.mu.Update(se.shard.logClosed)\n", "\tchaosPoint(\"shard closed\")\n\tse.mu.Update(se.shard.logClosed)\n"},
	{"sidecar/shard/placing.go", "\tp := entry.Placement{Shard: x.name, Number: uint32(x.groupID), Step: entry.Folded,", "\tchaosPoint(\"shard folding\")\n\tp := entry.Placement{Shard: x.name, Number: uint32(x.groupID), Step: entry.Folded,"},
	{"sidecar/shard/placing.go", "\t\tp := entry.Placement{Shard: name, Number: uint32(x.groupID), Step: entry.Apart}\n", "\t\tchaosPoint(\"shard leaving\")\n\t\tp := entry.Placement{Shard: name, Number: uint32(x.groupID), Step: entry.Apart}\n"},
	{"sidecar/shard/placing.go", "\t\treturn se.record(ctx, x)\n", "\t\tchaosPoint(\"shard apart\")\n\t\treturn se.record(ctx, x)\n"},
	{"sidecar/shard/placing.go", "\tp := entry.Placement{Shard: se.shard.name, Number: uint32(se.shard.groupID), Step: entry.Opened,", "\tchaosPoint(\"shard opening\")\n\tp := entry.Placement{Shard: se.shard.name, Number: uint32(se.shard.groupID), Step: entry.Opened,"},
	{"sidecar/shard/definitions.go", "\t\t\tcase placement.Drain:\n", "\t\t\tcase placement.Drain:\n\t\t\t\tchaosPoint(\"schemas closed\")\n"},
	{"sidecar/shard/definitions.go", "\t\t\treturn se.recordJoins(ctx, se.ctl,", "\t\t\tchaosPoint(\"schemas joined\")\n\t\t\treturn se.recordJoins(ctx, se.ctl,"},
	{"sidecar/shard/definitions.go", "\t\t\t\treturn admit(func() error { return se.", "\t\t\t\tchaosPoint(\"schemas admitting\")\n\t\t\t\treturn admit(func() error { return se."},
	{"sidecar/shard/definitions.go", "\t\t\t\t\tse.mu.Update(func() { se.admitted(", "\t\t\t\t\tchaosPoint(\"schemas admitted\")\n\t\t\t\t\tse.mu.Update(func() { se.admitted("},
	{"sidecar/shard/propose.go", "\tg.payloads = append(g.payloads, p.Append(make([]byte, 0, p.EncodedBytes())))\n",
		"\tif p.Type == entry.TypeFragment && p.Fragment == 2 {\n\t\tchaosPoint(\"fragment\")\n\t}\n\tg.payloads = append(g.payloads, p.Append(make([]byte, 0, p.EncodedBytes())))\n"},
	{"sidecar/shard/propose.go", "\tproposed, number, err := s.group.ProposeAll(ctx, g.term, g.payloads)\n",
		"\tchaosPoint(\"captured\")\n\tproposed, number, err := s.group.ProposeAll(ctx, g.term, g.payloads)\n\tchaosPoint(\"proposed\")\n"},
	{"sidecar/shard/learn.go", "\t\ts.account.Learn(d.Slot, p.Header)\n", "\t\ts.account.Learn(d.Slot, p.Header)\n\t\tchaosPoint(\"chosen\")\n"},
	{"sidecar/shard/replayer.go", "\tif err := se.replays.Apply(ctx, work); err != nil {", "\tchaosPoint(\"applying\")\n\tif err := se.replays.Apply(ctx, work); err != nil {"},
	{"replication/replay/apply.go", "\treturn s.commit(ctx, &batch[len(batch)-1], force)\n", "\tchaosPoint(\"applied\")\n\treturn s.commit(ctx, &batch[len(batch)-1], force)\n"},
	{"sidecar/shard/promote.go", "\t\tif o.horizon, err = catalog.Horizon(", "\t\tchaosPoint(\"promoting\")\n\t\tif o.horizon, err = catalog.Horizon("},
	{"sidecar/shard/promote.go", "\tif err := se.openFence(ctx, o.term, o.horizon); err != nil {", "\tchaosPoint(\"opening\")\n\tif err := se.openFence(ctx, o.term, o.horizon); err != nil {"},
	{"sidecar/shard/handover.go", "\tif err := se.group.Transfer(handing, to, why); err", "\tchaosPoint(\"handing over\")\n\tif err := se.group.Transfer(handing, to, why); err"},
	{"sidecar/shard/roles.go", "\tse.mu.Update(se.shard.FenceClosed)\n\tif err := se.captureAll(ctx); err != nil {\n", "\tse.mu.Update(se.shard.FenceClosed)\n\tchaosPoint(\"settling\")\n\tif err := se.captureAll(ctx); err != nil {\n"},
	{"sidecar/region/access.go", "\tif err := errors.Join(mark(why), c.BlockClients(ctx, c.main)); err != nil {", "\tchaosPoint(\"condemned\")\n\tif err := errors.Join(mark(why), c.BlockClients(ctx, c.main)); err != nil {"},
	{"sidecar/shard/repair.go", "\tdone, err := se.replays.Repair(", "\tchaosPoint(\"undoing\")\n\tdone, err := se.replays.Repair("},
	{"sidecar/shard/repair.go", "\t\t\treturn catalog.RecordRepair(", "\t\t\tchaosPoint(\"undone\")\n\t\t\treturn catalog.RecordRepair("},
	{"sidecar/region/rewind.go", "\tif err := c.member.MarkRepaired(); err != nil {", "\tchaosPoint(\"rewound\")\n\tif err := c.member.MarkRepaired(); err != nil {"},
	{"sidecar/shard/seeding/seed.go", "\tif err := s.Server.Swap(ctx); err != nil {", "\tchaosPoint(\"seeded\")\n\tif err := s.Server.Swap(ctx); err != nil {"},
	{"sidecar/postgres/pgserver/swap.go", "\t\tif err := dropSlots(ctx, conn, db.base.Database); err != nil {\n\t\t\treturn err\n\t\t}\n", "\t\tif err := dropSlots(ctx, conn, db.base.Database); err != nil {\n\t\t\treturn err\n\t\t}\n\t\tchaosPoint(\"swapping\")\n"},
	{"sidecar/postgres/pgserver/swap.go", "\t\tfor _, r := range away {\n\t\t\tif r.stray {\n", "\t\tchaosPoint(\"swapped\")\n\t\tfor _, r := range away {\n\t\t\tif r.stray {\n"},
}

// pointKinds are the faults at chosen moments. They need a daemon that contains the
// points.
func pointKinds(on features) []kind {
	var out []kind
	due := points
	if on.has(withShards) {
		due = append(slices.Clip(due), shardPoints...)
	}
	if on.hasTenants() {
		due = append(slices.Clip(due), joinPoints...)
	}
	if on.removesMembers() {
		due = append(slices.Clip(due), memberPoints...)
	}
	for _, p := range due {
		out = append(out, kind{"at " + p.name, 2, []role{p.role}, atPoint(p, momentWithin)})
	}
	if on.has(withDatabaseCommands) {
		for _, p := range databasePoints() {
			out = append(out, kind{"at " + p.name, 2, []role{p.role}, atPoint(p, databaseMomentWithin)})
		}
	}
	return out
}

// momentWithin is how long a round waits for a moment, which other faults may keep from coming.
const momentWithin = 10 * time.Second

// atPoint activates a point, causes its moment and waits for it, at most so long. Every other
// time, it then kills the region's server as well.
func atPoint(p point, wait time.Duration) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		lead := r.regionOf(ctx, fault{role: leader, n: f.n})
		armed := []string{lead}
		if p.role == anybody {
			armed = r.Names
		}
		if p.role == follower {
			armed = nil
			for _, region := range r.Names {
				if region != lead {
					armed = append(armed, region)
				}
			}
		}
		file := func(state, region string) string { return filepath.Join(r.Dir, region, state+"-"+p.name) }
		for _, region := range armed {
			_ = os.Remove(file("hit", region))
			if err := os.WriteFile(file("point", region), []byte("kill"), 0o644); err != nil {
				return nil, err
			}
		}
		disarm := func() {
			for _, region := range armed {
				_ = os.Remove(file("point", region))
			}
		}
		// The region that does next what the first one did is to live.
		first := make(chan string, 1)
		watching, stop := context.WithCancel(ctx)
		var watch sync.WaitGroup
		watch.Go(func() {
			defer disarm()
			for ; watching.Err() == nil; sleep(watching, 2*time.Millisecond) {
				for _, region := range armed {
					if _, err := os.Stat(file("hit", region)); err == nil {
						first <- region
						return
					}
				}
			}
		})
		defer watch.Wait()
		defer stop()
		hit := func(within time.Duration) string {
			select {
			case region := <-first:
				return region
			case <-time.After(within):
			case <-ctx.Done():
			}
			return ""
		}
		mends := []func(context.Context) error{}
		mend := func(ctx context.Context) error {
			var errs []error
			for _, m := range mends {
				errs = append(errs, m(ctx))
			}
			return errors.Join(errs...)
		}
		region := ""
		if p.provoke != nil {
			end, err := p.provoke(ctx, r, fault{role: leader, n: f.n, hold: time.Second})
			if err != nil && end == nil {
				return nil, err
			}
			region = hit(3 * time.Second)
			if end != nil && region == "" { // it comes when that is over
				_ = end(ctx)
			} else if end != nil {
				mends = append(mends, end)
			}
		}
		if region == "" {
			region = hit(wait)
		}
		if region == "" {
			return mend, errors.New("its moment did not come")
		}
		mends = append(mends, r.startRegion(region))
		if f.n%2 == 0 {
			return mend, r.Kill(ctx, region, sandbox.Both)
		}
		return mend, r.Kill(ctx, region, sandbox.Sidecar) // it is ending itself, and can be started only when it is gone
	}
}
