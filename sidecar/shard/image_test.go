package shard

import (
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/replay"
	"quorate/sidecar/host/config"
)

// TestImageNamesWhatReplayHasCommitted takes an image between two batches of entries that were
// read together, as they are around a schema change. If the image named the slot before them,
// its receiver would apply the first batch again.
func TestImageNamesWhatReplayHasCommitted(t *testing.T) {
	open, _ := ownDatabase(t, "stands")
	r, err := replay.Connect(t.Context(), replay.Config{ConnString: open().SuperuserDSN(), Origin: "stands"})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	s := newMain(&config.Config{})
	if slot, err := s.ImageSlot(); err == nil {
		t.Errorf("without a session the database is at slot %d", slot)
	}
	s.session = s.NewSession(SessionConfig{})
	s.session.replays.Begin(r)
	s.role.applied, s.view.learned = 5, 9
	if err := r.Apply(t.Context(), []replay.Transaction{{Slot: 7}}); err != nil {
		t.Fatal(err)
	}
	if slot, err := s.ImageSlot(); err != nil || slot != 7 {
		t.Errorf("the database is at slot %d, %v; want 7", slot, err)
	}
	s.view.large.Begin(7)
	if slot, err := s.ImageSlot(); err != nil || slot != 6 {
		t.Errorf("within a large transaction: slot %d, %v; want 6", slot, err)
	}
	s.view.learned = paxosgroup.Slot(6)
	if slot, err := s.ImageSlot(); err == nil {
		t.Errorf("slot %d is named, though the log is known up to slot 6 only", slot)
	}
}
