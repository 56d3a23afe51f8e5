package shard

import (
	"testing"

	"quorate/sidecar/status/admin"
)

// /readyz rests on it: a load balancer must not send readers to a database that is closed.
func TestReadable(t *testing.T) {
	main, eu := withShard()
	for state, want := range map[State]bool{
		admin.StateFollowing: true, admin.StateLeading: true, admin.StateDemoting: true,
		admin.StateStarting: false, admin.StateSeeding: false, admin.StateRepairing: false,
	} {
		if main.role.state = state; main.readable() != want {
			t.Errorf("%s: readable %v, want %v", state, !want, want)
		}
	}
	main.role.state = admin.StateFollowing
	main.database.KeepBlocked(eu)
	if main.readable() {
		t.Error("readable while clients are shut out because of another shard")
	}
}

func TestWitnessMissesNoLeaderOfAShard(t *testing.T) {
	main, eu := withShard()
	if !eu.neverLed() {
		t.Error("a shard without a term counts as led")
	}
	if main.becomeWitness(); eu.neverLed() {
		t.Error("a witness, which reads no terms, reports that a shard has no leader")
	}
}
