package links

import (
	"strings"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/checks/links/linkspb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/link"
)

func TestBacklogNeedsEveryQuorumToWait(t *testing.T) {
	waits := func(rate float64) link.State { return link.State{EntriesWait: true, EntriesRate: rate} }
	for _, tc := range []struct {
		name   string
		r2, r3 link.State
		r3Gone bool
		want   Backlog
	}{
		{name: "idle"},
		{name: "one follower keeps up", r2: waits(100)},
		{name: "both wait", r2: waits(100), r3: waits(300), want: Backlog{Moves: true, Rate: 300}},
		{name: "one has just begun to", r2: waits(100), r3: waits(0), want: Backlog{Moves: true}},
		{name: "the other is gone", r2: waits(100), r3Gone: true, want: Backlog{Moves: true, Rate: 100}},
		{name: "nothing is sent", r3: waits(100), r3Gone: true},
	} {
		now := paxosgroup.Instant(time.Hour)
		st := paxosgroup.Status{ID: 1, Peers: []paxosgroup.PeerStatus{{ID: 2, LastHeard: now}, {ID: 3, LastHeard: now}}}
		for i, region := range []string{"r1", "r2", "r3"} {
			st.Membership.Members = append(st.Membership.Members, paxosgroup.Member{ID: paxosgroup.ReplicaID(i + 1), Region: region, Kind: paxosgroup.Voter})
		}
		if tc.r3Gone {
			st.Peers[1].LastHeard = now.Add(-time.Minute)
		}
		if got := BacklogOf(st, func(region string) link.State { return map[string]link.State{"r2": tc.r2, "r3": tc.r3}[region] }); got != tc.want {
			t.Errorf("%s: %+v, want %+v", tc.name, got, tc.want)
		}
	}
}

func TestTrouble(t *testing.T) {
	const far = 60 * time.Millisecond
	for _, tc := range []struct {
		state link.State
		want  string
	}{
		{link.State{RoundTrip: far, Algorithm: "cubic"}, ""},
		{link.State{RoundTrip: far, Algorithm: link.BBR, Loss: 0.005}, ""},
		{link.State{RoundTrip: 20 * time.Microsecond, Algorithm: link.BBR, Full: true}, ""},
		{link.State{RoundTrip: far, Algorithm: "cubic", Loss: 0.005}, "load BBR"},
		{link.State{RoundTrip: far, Algorithm: link.BBR, Loss: 0.2}, "loses 20.0 %"},
		{link.State{RoundTrip: far, Algorithm: link.BBR, Full: true, Rate: 250_000}, "is full at 2.0 Mbit/s"},
		{link.State{RoundTrip: far, Algorithm: link.BBR, Full: true, Rate: 110_000}, "consensus.lease_duration is 3s"},
		{link.State{RoundTrip: far, Algorithm: "cubic", Full: true, Loss: 0.1, Rate: 28_000}, "consensus.lease_duration is 12s"},
		{link.State{RoundTrip: far, Algorithm: link.BBR, Full: true}, "consensus.lease_duration is 24s"},
		{link.State{RoundTrip: far, Algorithm: link.BBR, Rate: 1000}, ""},
		{link.State{DropsLarge: true}, "drops large packets"},
	} {
		if text, _ := trouble(config.Region{Name: "r2"}, tc.state, 1500*time.Millisecond); !strings.Contains(text, tc.want) || tc.want == "" && text != "" {
			t.Errorf("%+v: %q, want %q", tc.state, text, tc.want)
		}
	}
}

func TestALongEnoughLeaseIsNotNamed(t *testing.T) {
	for rate, lease := range map[float64]time.Duration{230_000: 500 * time.Millisecond, 110_000: 3 * time.Second} {
		state := link.State{RoundTrip: 60 * time.Millisecond, Algorithm: link.BBR, Full: true, Rate: rate}
		if text, _ := trouble(config.Region{Name: "r2"}, state, lease); strings.Contains(text, "lease") {
			t.Errorf("with a lease of %v: %s", lease, text)
		}
	}
}

func TestBytesToAQuorum(t *testing.T) {
	var m paxosgroup.Membership
	for i, region := range []string{"r1", "r2", "r3", "r4", "r5"} {
		m.Members = append(m.Members, paxosgroup.Member{ID: paxosgroup.ReplicaID(i + 1), Region: region, Kind: paxosgroup.Voter})
	}
	for _, tc := range []struct {
		name  string
		reply *linkspb.TryReply
		want  uint64
	}{
		{"no answer", nil, 0},
		{"the second fastest link counts", &linkspb.TryReply{Delivered: map[string]uint64{"r3": 900, "r4": 10, "r5": 70}}, 70},
	} {
		if got := toQuorum(m, "r2", tc.reply.GetDelivered()); got != tc.want {
			t.Errorf("%s: %d, want %d", tc.name, got, tc.want)
		}
	}
}

func TestLossesUnderCubicAreNoTrickle(t *testing.T) {
	const mbit = 1e6 / 8
	for b, want := range map[Backlog]bool{
		{}: false, {Rate: 3 * mbit}: true, {Rate: 6 * mbit}: false,
		{Rate: 3 * mbit, withoutBBR: true}: false, {Rate: mbit / 2, withoutBBR: true}: true,
	} {
		if b.Trickles() != want {
			t.Errorf("%+v: Trickles is %t", b, !want)
		}
	}
}
