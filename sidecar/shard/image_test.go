package shard

import (
	"context"
	"encoding/binary"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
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

func TestEndOfASchemaHold(t *testing.T) {
	wait := func(patience time.Duration, change func(s *Shard, release func())) error {
		s := newMain(&config.Config{Region: "r2"})
		s.set.running = []*Shard{s}
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		go change(s, s.set.HoldSchemaChanges())
		return s.awaitRelease(ctx)
	}
	if wait(20*time.Millisecond, func(s *Shard, _ func()) { s.set.HoldSchemaChanges()() }) == nil {
		t.Error("replay goes on, although one of two images is still open")
	}
	if err := wait(time.Minute, func(_ *Shard, release func()) { release() }); err != nil {
		t.Errorf("the image has ended: %v", err)
	}
	if err := wait(time.Minute, func(s *Shard, _ func()) { s.mu.Update(func() { s.role.state = admin.StatePromoting }) }); err != nil {
		t.Errorf("this region is to lead: %v", err)
	}
}

func TestWhatASchemaHoldHolds(t *testing.T) {
	message := func(prefix string) []byte { // transactional, at LSN 0 and without content
		raw := append([]byte{'M', 1, 0, 0, 0, 0, 0, 0, 0, 0}, prefix+"\x00\x00\x00\x00\x00"...)
		return append(binary.AppendUvarint(nil, uint64(len(raw))), raw...)
	}
	for name, tc := range map[string]struct {
		body []byte
		held bool
	}{
		"a schema change":     {message(entry.DDLPrefix), true},
		"a refreshed view":    {message(entry.ContentsPrefix), true},
		"a renamed database":  {message(entry.DatabasePrefix), true},
		"TRUNCATE":            {[]byte{6, 'T', 0, 0, 0, 0, 0}, true},
		"a change of roles":   {message(entry.GlobalsPrefix), false},
		"another application": {message("shop"), false},
	} {
		body := append(message("first"), tc.body...)
		small := replay.Transaction{Payload: entry.Payload{Type: entry.TypeTransaction, Body: body}}
		large := replay.Transaction{Payload: entry.Payload{Type: entry.TypeCommit}, Fragments: func(yield func([]byte) error) error {
			if err := yield(body[:len(body)-3]); err != nil {
				return err
			}
			return yield(body[len(body)-3:])
		}}
		if changesSchema(small) != tc.held || changesSchema(large) != tc.held {
			t.Errorf("%s: held: %v, in fragments: %v", name, changesSchema(small), changesSchema(large))
		}
	}
}

// While one region is seeded from the other follower, slower commits would help neither.
func TestHeldReplaySlowsNoCommit(t *testing.T) {
	st := paxosgroup.Status{Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Kind: paxosgroup.Voter}, {ID: 2, Kind: paxosgroup.Voter}, {ID: 3, Kind: paxosgroup.Voter}}}}
	st.Peers = []paxosgroup.PeerStatus{{ID: 2, Applied: 100}, {ID: 3}}
	others := followers{
		{ReplicaID: 2, Reachable: true, State: admin.StateFollowing, Problems: health.Kinds{health.ReplayHeld, health.ReplayLag}},
		{ReplicaID: 3, Reachable: true, State: admin.StateSeeding},
	}
	var p pacer
	if lag := p.lag(st, others, time.Now(), func(paxosgroup.Slot) time.Duration { return time.Minute }); lag != 0 {
		t.Errorf("the lag that counts is %v", lag)
	}
}
