package control

import (
	"strings"
	"testing"
	"time"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/status/admin"
)

func TestMigrationsAreKeptApart(t *testing.T) {
	begun := time.Now()
	m := &migrations{claims: make(map[string]migration)}
	at := func(after time.Duration) time.Time { return begun.Add(after) }
	claim := func(id string, again bool, after time.Duration) string {
		// Main has had its leader since begun, and eu is folded.
		return m.claim("eu", &sidecarpb.PlaceRequest{Migration: id, MigrationBy: "user of " + id, MigrationAgain: again}, at(admin.ClaimLasts), at(after))
	}
	if busy := claim("b", false, time.Second); !strings.Contains(busy, "new leader") {
		t.Errorf("a new migration does not wait for one that began under another leader: %q", busy)
	}
	if busy := claim("a", true, 2*time.Second); busy != "" {
		t.Errorf("a migration that was running has to wait: %s", busy)
	}
	for _, id := range []string{"b", ""} {
		if busy := m.busy("eu", id, at(5*time.Second)); busy != "user of a has been migrating it for 3s" {
			t.Errorf("%q may move the shard of another migration: %q", id, busy)
		}
	}
	if busy := m.busy("eu", "a", at(5*time.Second)); busy != "" {
		t.Errorf("a migration may not move its own shard: %s", busy)
	}
	if busy := m.busy("us", "", at(5*time.Second)); busy != "" {
		t.Errorf("another shard: %s", busy)
	}
	if busy := claim("b", true, 11*time.Second); busy == "" {
		t.Error("two migrations have the shard")
	}
	// The first one was killed.
	if busy := claim("b", false, 2*time.Second+admin.ClaimLasts); busy != "" {
		t.Errorf("a killed migration keeps the shard: %s", busy)
	}
	if busy := claim("a", true, 13*time.Second); busy == "" {
		t.Error("a migration that has lost its claim has it again")
	}
	m.release("eu", "a")
	if busy := m.busy("eu", "", at(14*time.Second)); busy == "" {
		t.Error("one migration gave up the claim of another")
	}
	m.release("eu", "b")
	if busy := m.busy("eu", "", at(14*time.Second)); busy != "" {
		t.Errorf("the claim was given up: %s", busy)
	}
}
