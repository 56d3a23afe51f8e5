package chaos

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/test/skip"
)

// TestRoundWithoutFaultFails plays faults that do not come about, because another combined fault lasts.
func TestRoundWithoutFaultFails(t *testing.T) {
	r := newRun(t, nil)
	r.combining.Store(true)
	if r.inflictAll(t.Context(), plan{{kind: "move unseen"}, {kind: "move around a stall"}}, time.Now()) {
		t.Error("the round goes on")
	}
	if found := strings.Join(r.violations, "\n"); !strings.Contains(found, "no fault came about") || !strings.Contains(found, "another combined fault lasts") {
		t.Errorf("found %q, want the round without a fault, and the reason", found)
	}
}

// TestEveryPlanHasACertainFault draws plans from all kinds, of which many need luck to come about.
func TestEveryPlanHasACertainFault(t *testing.T) {
	for _, name := range certainKinds {
		if !slices.ContainsFunc(kinds, func(k kind) bool { return k.name == name }) {
			t.Errorf("no kind of fault is named %q", name)
		}
	}
	every := slices.Concat(kinds, shardKinds, memberKinds, pointKinds(features{withShards, withTenants, withMembers, withDatabaseCommands}), clockKinds, diskKinds, gatewayKinds, spaceKinds)
	for seed := range uint64(2000) {
		p := draw(rand.New(rand.NewPCG(seed, 0)), roundLength, every)
		if !slices.ContainsFunc(p, func(f fault) bool { return isCertain(f.kind) }) {
			t.Fatalf("seed %d: every fault of this plan may fail to come about:%v", seed, p)
		}
	}
}

// TestFixedSeedsKillALeader checks the only round of each short game. A new kind of fault changes these plans.
func TestFixedSeedsKillALeader(t *testing.T) {
	if *withPoints || *withDisks {
		skip.Because(t, skip.NotAsked, "the fixed seeds are chosen for a run without -chaos.points and -chaos.disks")
	}
	folds := false
	for _, g := range shortGames {
		p := draw(rand.New(rand.NewPCG(g.seed, 0)), shortRoundLength, g.kinds(""))
		if !slices.ContainsFunc(p, func(f fault) bool { return f.role == leader && strings.HasPrefix(f.kind, "kill ") && isCertain(f.kind) }) {
			t.Errorf("seed %d kills no leader; choose another:%v", g.seed, p)
		}
		folds = folds || slices.ContainsFunc(p, func(f fault) bool { return f.kind == "fold" })
	}
	if !folds {
		t.Error("no seed folds a shard")
	}
}
