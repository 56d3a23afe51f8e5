package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

// threeRegions is the file of r1, which reaches r2 through a relay, and the cluster's record.
func threeRegions() (*Config, *Record) {
	cfg := Default()
	cfg.Region = "r1"
	cfg.Regions = []Region{{Name: "r1", Kind: KindVoter, Peer: "a:1"}, {Name: "r2", Kind: KindVoter, Peer: "b:1"}, {Name: "r3", Kind: KindVoter, Peer: "c:1"}}
	record := NewRecord(cfg.Regions, cfg.Shared())
	cfg.Regions[1].Peer = "relay:1"
	return &cfg, record
}

func TestDirectoryAnnouncesTheRecord(t *testing.T) {
	cfg, record := threeRegions()
	d := NewDirectory(cfg)
	before, changed := cfg.Current(), cfg.Changed()
	if cfg.Record() != nil || !reflect.DeepEqual(before.Regions, cfg.Regions) {
		t.Fatalf("without a record the regions are %v", before.Regions)
	}
	record.Regions = append(record.Regions, RecordedRegion{Name: "r4", Kind: KindLearner, Peer: "d:1"})
	record.Regions[2].Leaving = true
	record.Settings.Consensus.LeaseDuration = time.Second
	d.Set(record)
	select {
	case <-changed:
	default:
		t.Error("the change was not announced")
	}
	if got := cfg.Names(nil); !slices.Equal(got, []string{"r1", "r2", "r3", "r4"}) || len(cfg.Staying()) != 3 || cfg.Current().Consensus.LeaseDuration != time.Second {
		t.Errorf("in force: %v, of which %v stay; %+v", got, cfg.Staying(), cfg.Current().Consensus)
	}
	if len(before.Regions) != 3 || len(cfg.Regions) != 3 {
		t.Error("a snapshot or the file has changed")
	}
}

func TestStaleFileDoesNotHideAMove(t *testing.T) {
	cfg, record := threeRegions()
	for _, step := range []struct{ name, recorded, want string }{
		{"the relay leads to the first address", "b:1", "relay:1"},
		{"the region has moved", "new:1", "new:1"},
		{"a file may have been written while it was away", "b:1", "b:1"},
	} {
		record.Region("r2").Peer = step.recorded
		record.Normalize()
		if r2, _ := cfg.With(record).Listed("r2"); r2.Peer != step.want {
			t.Errorf("%s: dialled at %s, want %s", step.name, r2.Peer, step.want)
		}
	}
}

func TestRecordRoundTrips(t *testing.T) {
	_, record := threeRegions()
	record.Settings.RemoteApplyRegions = []string{"r2"}
	record.Regions[1] = RecordedRegion{Name: "null", Kind: KindWitness, Peer: "[::1]:1", NATSRoute: "b:2", Drained: true, Leaving: true, Replicas: []int{2, 7}, CertifiedSince: 5,
		Invitation: &Invitation{FirstReplica: 4, Token: "0123", Expires: 9, Key: "a2V5", Certificate: "Y2VydA=="}}
	for name, got := range map[string]func() (*Record, error){
		"decoded": func() (*Record, error) { return DecodeRecord(record.Encode()) },
		"cloned":  func() (*Record, error) { return record.Clone(), nil },
	} {
		if got, err := got(); err != nil || !reflect.DeepEqual(got, record) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
	if got, err := ParseDefinition("f", record.Definition().Encode()); err != nil || !reflect.DeepEqual(got, record.Definition()) {
		t.Errorf("definition: %+v, %v", got, err)
	}
}

func TestSettingsAreCheckedTogether(t *testing.T) {
	for _, tc := range []struct{ set, fault string }{
		{"consensus.lease_duration=3s", ""},
		{"consensus.lease_duration=200ms", "less than three times the heartbeat_interval"},
		{"consensus.lease_duration=200ms consensus.heartbeat_interval=50ms", ""},
		{"consensus.lease_duration=3", "not a duration"},
		{"consensus.lease_duraton=3s", "consensus.lease_duration"},
		{"consensus.lease_duration=1ms consensus.lease_duration=", ""},
		{"data_dir=/tmp", "not a shared setting"},
		{"preferred_leader", "KEY=VALUE"},
		{"preferred_leader=r9", "not listed"},
		{"remote_apply_regions=r2,r3", ""},
		{"consensus.phase1_quorum=3 consensus.phase2_quorum=1", "durability_regions: 0"},
		{"consensus.phase1_quorum=3 consensus.phase2_quorum=1 durability_regions=0", ""},
	} {
		cfg, record := threeRegions()
		var err error
		for assignment := range strings.FieldsSeq(tc.set) {
			if err == nil {
				err = record.Settings.Set(assignment)
			}
		}
		if err == nil {
			err = cfg.CheckRecord(record)
		}
		if (err == nil) != (tc.fault == "") || err != nil && !strings.Contains(err.Error(), tc.fault) {
			t.Errorf("%s: %v, want %q", tc.set, err, tc.fault)
		}
	}
}

func TestRecordWithoutLostRegionsIsValid(t *testing.T) {
	cfg, record := threeRegions()
	record.Regions = append(record.Regions, RecordedRegion{Name: "r4", Kind: KindWitness, Peer: "d:1"}, RecordedRegion{Name: "r5", Kind: KindWitness, Peer: "e:1"})
	s := &record.Settings
	s.PreferredLeader, s.LeaderHandBack, s.RemoteApplyRegions, s.Consensus.Phase1Quorum = "r2", true, []string{"r3"}, 4
	if err := cfg.CheckRecord(record.Without("r2", "r3")); err != nil {
		t.Error(err)
	}
}
