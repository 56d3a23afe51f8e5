package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

// recorded returns the file of r1, and the membership of a cluster of voters with a record.
func recorded(t testing.TB, regions int) (*config.Config, paxosgroup.Membership) {
	cfg := config.Default()
	cfg.Region, cfg.DataDir = "r1", t.TempDir()
	for i := 1; i <= regions; i++ {
		cfg.Regions = append(cfg.Regions, config.Region{Name: fmt.Sprint("r", i), Kind: config.KindVoter, Peer: fmt.Sprintf("host%d:1", i)})
	}
	m := firstMembership(&cfg)
	m.Record = config.NewRecord(cfg.Regions, cfg.Shared()).Encode()
	return &cfg, m
}

func recordIn(t testing.TB, m paxosgroup.Membership) *config.Record {
	t.Helper()
	r, err := config.DecodeRecord(m.Record)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func invite(r *config.Record, m paxosgroup.Membership, name, kind string) {
	r.Regions = append(r.Regions, config.RecordedRegion{Name: name, Kind: kind, Peer: name + ":1", Invitation: &config.Invitation{FirstReplica: int(m.NextID)}})
}

func TestPlanRefusals(t *testing.T) {
	for _, tc := range []struct {
		name string
		edit func(r *config.Record, m paxosgroup.Membership)
		want string
	}{
		{"a typo in a setting", func(r *config.Record, _ paxosgroup.Membership) { r.Settings.Consensus.LeaseDuration = time.Millisecond }, "consensus.lease_duration"},
		{"an address twice", func(r *config.Record, _ paxosgroup.Membership) { r.Region("r2").Peer = "host3:1" }, "region r3: peer: \"host3:1\" is also the address of region r2"},
		{"commits wait for a drained region", func(r *config.Record, _ paxosgroup.Membership) {
			r.Region("r2").Drained, r.Settings.RemoteApplyRegions = true, []string{"r2"}
		}, "take it out of remote_apply_regions"},
		{"a region vanishes", func(r *config.Record, _ paxosgroup.Membership) { r.Regions = r.Regions[:2] }, "was not removed"},
		{"one database is left", func(r *config.Record, _ paxosgroup.Membership) {
			r.Region("r2").Kind, r.Region("r3").Kind = config.KindWitness, config.KindWitness
		}, "durability_regions"},
		{"the durability rests on a region that has not joined", func(r *config.Record, m paxosgroup.Membership) {
			r.Region("r2").Kind, r.Region("r3").Kind = config.KindWitness, config.KindWitness
			invite(r, m, "r4", config.KindVoter)
		}, "have joined so far would survive"},
		{"all go before the new one has joined", func(r *config.Record, m paxosgroup.Membership) {
			for i := range r.Regions {
				r.Regions[i].Leaving = true
			}
			invite(r, m, "r4", config.KindVoter)
		}, "cannot run the cluster"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			cfg, m := recorded(t, 3)
			record := recordIn(t, m)
			tc.edit(record, m)
			if _, err := planChange(cfg, m, record); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
		})
	}
}

// TestAcceptedChangesKeepAQuorum makes random changes while random regions are down.
func TestAcceptedChangesKeepAQuorum(t *testing.T) {
	random, accepted, refused := rand.New(rand.NewPCG(1, 2)), 0, 0
	kinds := []string{config.KindVoter, config.KindVoter, config.KindWitness, config.KindLearner}
	for range 100 {
		cfg, m := recorded(t, 3+random.IntN(5))
		for step := range 8 {
			record := recordIn(t, m)
			region := &record.Regions[random.IntN(len(record.Regions))]
			switch random.IntN(5) {
			case 4:
				region.Drained = !region.Drained
			case 0:
				region.Leaving = true
			case 1:
				region.Kind = kinds[random.IntN(len(kinds))]
			case 2:
				invite(record, m, fmt.Sprint("new", step), kinds[random.IntN(len(kinds))])
			case 3:
				record.Settings.Consensus.Phase1Quorum, record.Settings.Consensus.Phase2Quorum, record.Settings.DurabilityRegions = random.IntN(6), random.IntN(4), random.IntN(4)-1
			}
			down := random.Uint32() & random.Uint32()
			answers := func(x paxosgroup.Member) bool { return down>>x.ID&1 == 0 }
			p, err := planChange(cfg, m, record)
			if err == nil {
				err = checkQuorums("main", p.next, answers, record.Drained)
			}
			if err != nil {
				refused++
				continue
			}
			accepted++
			up := 0
			for _, x := range p.next.Members {
				if was, _ := m.Member(x.ID); was.Kind == paxosgroup.Learner && x.Kind != was.Kind || !record.Stays(x.Region) {
					t.Fatalf("%+v is a member after %v", x, p.changes)
				}
				if x.Kind != paxosgroup.Learner && answers(x) && !record.Drained(x.Region) {
					up++
				}
			}
			if phase1, phase2 := p.next.Quorums(); up < max(phase1, phase2) || p.next.Validate() != nil {
				t.Fatalf("%v leaves %d voters up, of %+v", p.changes, up, p.next.Members)
			}
			m = p.next
		}
	}
	if accepted < 100 || refused < 100 {
		t.Errorf("%d changes were accepted and %d refused", accepted, refused)
	}
}

func TestRemovedRegionIsReachedUntilNoShardCountsIt(t *testing.T) {
	cfg, before := recorded(t, 3)
	d, err := OpenDirectory(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	record := recordIn(t, before)
	record.Region("r3").Leaving = true
	p, err := planChange(cfg, before, record)
	if err != nil {
		t.Fatal(err)
	}
	p.next.Epoch++
	if err := d.Take(7, p.next); err != nil {
		t.Fatal(err)
	}
	if peers := d.Peers(paxosgroup.Status{Membership: p.next, Contacts: p.next.Members}); peers[3] != "host3:1" {
		t.Errorf("a shard that still needs the vote of r3 reaches %v", peers)
	}
	if beside := Beside(p.next, before.WithoutRecord(), nil); beside.Record != "" || len(beside.Members) != 2 {
		t.Errorf("a shard follows to %+v", beside)
	}
	uncounted := departures{}
	for minute, step := range []struct {
		shard paxosgroup.Membership
		want  time.Duration
	}{{before, 0}, {before, 0}, {p.next, time.Minute}} {
		if got := uncounted.since("r3", []paxosgroup.Membership{p.next, step.shard}, time.Unix(int64(60*minute), 0)); got != step.want {
			t.Errorf("after %d minutes r3 has not been needed for %v", minute, got)
		}
	}
}

func TestDirectoryKeepsTheNewestRecord(t *testing.T) {
	cfg, old := recorded(t, 3)
	record := recordIn(t, old)
	invite(record, old, "r4", config.KindVoter)
	newer := old
	newer.Epoch, newer.Record = 2, record.Encode()
	newer.Members = append(slices.Clone(old.Members), paxosgroup.Member{ID: 4, Region: "r4", Kind: paxosgroup.Voter})
	d, err := OpenDirectory(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range []paxosgroup.Membership{newer, old} { // from another region, then from this one's log
		if err := d.Take(7, m); err != nil {
			t.Fatal(err)
		}
	}
	if peers := d.Peers(paxosgroup.Status{Membership: old, Contacts: old.Members}); peers[4] != "r4:1" {
		t.Errorf("a region that was away reaches %v", peers)
	}
	for clusterID, want := range map[uint64]int{7: 4, 8: 3} {
		restarted := *cfg.File()
		if _, err := OpenDirectory(&restarted, &Identity{ClusterID: clusterID}); err != nil || len(restarted.Current().Regions) != want {
			t.Errorf("a start in cluster %d knows %v, %v", clusterID, restarted.Names(nil), err)
		}
	}
	// A decoder reuses the memory of a slice that its target already has.
	first := append(make([]byte, 0, 1<<16), paxosgroup.EncodeMembership(old)...)
	if _, err := OpenDirectory(new(*cfg.File()), &Identity{ClusterID: 7, Membership: first}); err != nil || !slices.Equal(first, paxosgroup.EncodeMembership(old)) {
		t.Errorf("the saved record has overwritten the identity's membership, or: %v", err)
	}
}

func TestInvitationIsForOneNameAndOneKey(t *testing.T) {
	_, m := recorded(t, 3)
	record, now := recordIn(t, m), time.Unix(1000, 0)
	invite(record, m, "r4", config.KindVoter)
	record.Region("r4").Invitation.Token, record.Region("r4").Invitation.Expires = "token", 2000
	for _, step := range []struct {
		name string
		who  applicant
		at   time.Time
		want string
	}{
		{"a question uses nothing up", applicant{"r4", "token", ""}, now, ""},
		{"no token", applicant{"r4", "", "a"}, now, "needs the token"},
		{"an earlier token", applicant{"r4", "other", "a"}, now, "withdrawn"},
		{"a member's name", applicant{"r2", "token", "a"}, now, "no open invitation"},
		{"too late", applicant{"r4", "token", "a"}, now.Add(time.Hour), "expired"},
		{"the first machine", applicant{"r4", "token", "b"}, now, ""},
		{"the same after a crash", applicant{"r4", "token", "b"}, now, ""},
		{"a second machine", applicant{"r4", "token", "c"}, now, "used by another machine"},
	} {
		if err := step.who.claim(record, step.at); (err == nil) != (step.want == "") || err != nil && !strings.Contains(err.Error(), step.want) {
			t.Errorf("%s: %v, want %q", step.name, err, step.want)
		}
	}
}

func TestAdoptionNeedsFilesThatAgree(t *testing.T) {
	cfg, m := recorded(t, 3)
	files := func(edit func(of string, d *config.Definition)) map[string]config.Definition {
		all := map[string]config.Definition{}
		for _, r := range cfg.Regions {
			d := config.Definition{Regions: slices.Clone(cfg.Regions), Settings: cfg.Shared()}
			edit(r.Name, &d)
			all[r.Name] = d
		}
		return all
	}
	record, err := firstRecord("r1", files(func(of string, d *config.Definition) {
		if of == "r2" {
			d.Regions[1].Peer, d.Regions[2].Peer = "private:1", "relay:1"
		}
	}), m)
	if err != nil || record.Region("r2").Peer != "host2:1" || record.Region("r3").Peer != "host3:1" {
		t.Errorf("behind NAT and a relay: %+v, %v", record, err)
	}
	for want, edit := range map[string]func(string, *config.Definition){
		"preferred_leader is r1 in region r1 and r2 in region r2": func(of string, d *config.Definition) { d.Settings.PreferredLeader = of },
		"member apply first": func(_ string, d *config.Definition) { d.Regions = d.Regions[:2] },
		"region r3 lists": func(of string, d *config.Definition) {
			if of == "r3" {
				d.Regions[0].Kind = config.KindLearner
			}
		},
	} {
		if _, err := firstRecord("r1", files(edit), m); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// racedLeader lets something else change the record before the first proposal arrives.
type racedLeader struct {
	cfg   *config.Config
	now   paxosgroup.Membership
	first func(*config.Record)
}

func (l *racedLeader) Read(context.Context, *sidecarpb.ReadRecordRequest) (*sidecarpb.ReadRecordReply, error) {
	return &sidecarpb.ReadRecordReply{Membership: paxosgroup.EncodeMembership(l.now), FromLeader: true}, nil
}

func (l *racedLeader) Propose(_ context.Context, req *sidecarpb.ProposeRecordRequest) (*sidecarpb.RecordChanges, error) {
	first, text := l.first, req.Record
	if first != nil {
		text = l.now.Record
	}
	record, err := config.DecodeRecord(text)
	if err != nil {
		return nil, err
	}
	if l.first = nil; first != nil {
		first(record)
	}
	p, err := planChange(l.cfg, l.now, record)
	l.now = p.next
	l.now.Epoch++
	if first != nil {
		return nil, status.Error(codes.Aborted, "stale")
	}
	return &sidecarpb.RecordChanges{Changes: p.changes}, err
}

func TestSecondOperatorIsRefused(t *testing.T) {
	for want, first := range map[string]func(*config.Record){
		"changed meanwhile (region r4 is removed)": func(r *config.Record) { r.Region("r4").Leaving = true },
		"": func(*config.Record) {}, // a step of the cluster's own
	} {
		cfg, m := recorded(t, 5)
		leader := &racedLeader{cfg, m, first}
		_, err := EditRecord(t.Context(), leader, false, Unchanged(func(r Recorded) error {
			r.Region("r5").Leaving = true
			return nil
		}))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) || leader.now.Voters() != 4 {
			t.Errorf("%d voters are left, and the second operator gets %v, want %q", leader.now.Voters(), err, want)
		}
	}
}

func TestLeaseOutlastsRoundTrips(t *testing.T) {
	_, m := recorded(t, 4)
	m.Members[3].Kind = paxosgroup.Learner
	peers := []paxosgroup.PeerStatus{{ID: 2, RoundTrip: time.Second, MinRoundTrip: time.Millisecond}, {ID: 3, RoundTrip: 200 * time.Millisecond}, {ID: 4, RoundTrip: time.Second}}
	if err := checkLease(600*time.Millisecond, m, peers); err != nil {
		t.Errorf("a busy voter or a distant learner counts: %v", err)
	}
	if err := checkLease(500*time.Millisecond, m, peers); err == nil || !strings.Contains(err.Error(), "region r3 takes 200ms") {
		t.Errorf("got %v", err)
	}
}
