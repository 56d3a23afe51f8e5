package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/backup"
	"quorate/deploy/sandbox"
	"quorate/paxosgroup"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/admin"
)

// TestFaultsOfTime has a round for each fault of time, with the feed and backups. No other fault
// lasts meanwhile, so what the cluster says of itself can be held against it.
func TestFaultsOfTime(t *testing.T) {
	needRelease(t, "it waits for certificates to expire")
	o := options()
	o.Regions, o.Feed, o.Backup, o.PostgresBin = 3, true, true, buildServers(t)
	o.Settings["backup.log_every"], o.Settings["backup.image_every"] = "1s", "20s"
	r := startUnderFaults(t, o)
	r.features, r.brief = features{withFeed, withBackups}, true
	defer r.report()
	r.prepare()
	const byADay, keepsConnections, losesConnections = 15, 0, 1 // see setClock and expireCertificate
	faults := []fault{
		{kind: "wall clock set ahead", role: leader, n: byADay},
		{kind: "certificate expires", role: leader, n: keepsConnections},
		{kind: "certificate expires", role: follower, n: keepsConnections},
		{kind: "certificate expires", role: follower, n: losesConnections},
		{kind: "wall clock set back", role: leader, n: byADay},
	}
	for i, f := range faults {
		if !r.roundWith(uint64(i), func(ctx context.Context, _ time.Time) bool { return r.inflictAlone(ctx, f) }) {
			return
		}
		if r.checkArchive(t.Context()); i == len(faults)-1 {
			r.finish(t.Context(), rand.New(rand.NewPCG(1, 0)))
		} else if r.broken() > 0 || !r.resetAll(t.Context()) {
			return
		}
	}
}

// inflictAlone does one of clockKinds, and kills the leader if that is said to be safe meanwhile.
func (r *run) inflictAlone(ctx context.Context, f fault) bool {
	f.hold = 3 * time.Second
	mend, err := clockKinds[slices.IndexFunc(clockKinds, func(k kind) bool { return k.name == f.kind })].inject(ctx, r, f)
	if err == nil {
		r.note("%s (%s)", f.kind, f.role)
		r.mu.Lock()
		r.faults[f.kind]++
		r.mu.Unlock()
		sleep(ctx, f.hold)
		out, _ := r.Paxosctl("backup", "now") // it may be refused, and must then store nothing
		r.note("paxosctl backup now: %s", out)
		err = errors.Join(r.loseLeaderIfSpare(ctx), mend(ctx))
	}
	if err != nil {
		r.violate("%s (%s): %v", f.kind, f.role, err)
	}
	return err == nil
}

// loseLeaderIfSpare kills the leader if paxosctl doctor says that a region may fail. Another one must then take writes.
func (r *run) loseLeaderIfSpare(ctx context.Context) error {
	out, _ := r.Paxosctl("doctor", "-o", "json") // it fails if it has findings
	var said admin.DoctorView
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&said); err != nil {
		return fmt.Errorf("paxosctl doctor: %w: %s", err, out)
	}
	r.note("doctor says that %d regions may fail, and finds %v", said.MayFail, said.Findings)
	if said.MayFail < 1 {
		return nil
	}
	lead := r.regionOf(ctx, fault{role: leader})
	if err := r.Kill(ctx, lead, sandbox.Both); err != nil {
		return err
	}
	r.count("leaders killed beside a spare", 1)
	return r.eventually(ctx, *within, func(ctx context.Context) error {
		if now := r.leading(); now == "" || now == lead {
			return fmt.Errorf("a region was said to be spare, but none takes writes after %s: %s", lead, r.states(ctx))
		}
		return nil
	})
}

// checkArchive wants images to go on unasked, every object to be usable, and a restore to the
// present to have all that is applied, or to be refused because of a clock.
func (r *run) checkArchive(ctx context.Context) {
	archive, begun := r.Archive(), time.Now()
	applied, err := ask[int64](r, r.Leader(), "SELECT quorate.applied_slot()")
	if err != nil {
		r.violate("%v", err)
		return
	}
	present := restore.Target{Kind: restore.AtTime, Time: time.Now()}
	r.Backup(false)
	plan, err := restore.Choose(ctx, archive, present)
	if _, refused := errors.AsType[*restore.UnreachableError](err); refused && strings.Contains(err.Error(), "a clock was wrong") {
		r.note("%v", err)
		r.count("restores refused because of a clock", 1)
	} else if err != nil {
		r.violate("a restore to the present: %v", err)
	} else if plan.Cut[backup.MainGroup] < paxosgroup.Slot(applied) {
		r.violate("a restore to the present ends with %s, and slot %d was applied before", plan.Describe(plan.Cut), applied)
	}
	if err := r.eventually(ctx, *within, func(ctx context.Context) error {
		images, _, err := archive.Images(ctx)
		if err == nil && !slices.ContainsFunc(images, func(img backup.Image) bool { return img.Finished.After(begun) }) {
			sleep(ctx, time.Second)
			err = errors.New("no further image is taken")
		}
		return err
	}); err != nil {
		r.violate("%v: %s", err, r.states(ctx))
	}
	r.Backup(false)
	out, err := r.Paxosctl("backup", "verify")
	if r.note("paxosctl backup verify: %s", out); err != nil {
		r.violate("paxosctl backup verify: %v: %s", err, out)
	}
}
