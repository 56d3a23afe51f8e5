package shard

import (
	"math"
	"testing"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
)

func TestCutAt(t *testing.T) {
	cfg := config.Log{KeepBytes: 100 << 20, MaxBytes: 1000 << 20}
	const all = paxosgroup.Slot(1) << 60
	for _, tc := range []struct {
		name string
		size int64
		n    needs
		want paxosgroup.Slot // of a log behind slot 1000, up to 11000
	}{
		{"little is kept although nobody needs it", 99 << 20, needs{all, all}, 1000},
		{"more is cut to a little", 150 << 20, needs{all, all}, 6000},
		{"not past what another region needs", 500 << 20, needs{all, 3000}, 3000},
		{"nor past what this one needs", 500 << 20, needs{2000, all}, 2000},
		{"a region that needs all stops it", 999 << 20, needs{all, 0}, 1000},
		{"until the log is too large", 1500 << 20, needs{all, 0}, 6000},
		{"then only this region stops it", 1500 << 20, needs{3000, 0}, 3000},
		{"and what nobody needs goes all the same", 1500 << 20, needs{all, 9000}, 9000},
	} {
		t.Run(tc.name, func(t *testing.T) {
			// All slots have the same size.
			leaving := func(bytes int64) paxosgroup.Slot {
				return 11000 - min(10000, paxosgroup.Slot(10000*bytes/tc.size))
			}
			if got := cutAt(1000, tc.size, leaving, cfg, tc.n); got != tc.want {
				t.Errorf("cut at %d, want %d", got, tc.want)
			}
		})
	}
}

// TestDurableFallsWithTheServer: after a server was restored to an earlier state, the
// sidecar does not rely on what the server had on disk before; after a mere restart it
// does.
func TestDurableFallsWithTheServer(t *testing.T) {
	s := newMain(&config.Config{})
	s.role = roleState{applied: 520, durable: 500, progress: 500}
	s.view.large.Begin(280)
	s.view.large.Finish(310)
	s.standAt(500)
	if s.role.applied != 520 || s.role.durable != 500 {
		t.Errorf("restarted: applied %d, on disk %d", s.role.applied, s.role.durable)
	}
	s.standAt(300)
	if s.role.applied != 300 || s.role.durable != 279 {
		t.Errorf("put back: applied %d, on disk %d", s.role.applied, s.role.durable)
	}
	s.ForgetDurable()
	if s.role.durable != 0 {
		t.Errorf("to be replaced: on disk %d", s.role.durable)
	}
}

// However many databases have moved, each is looked at after a few checks.
func TestAllAreDueInTurn(t *testing.T) {
	set := newMain(&config.Config{Region: "r1"}).set
	add := func(applied paxosgroup.Slot) *Session {
		s := newShard(set, "shard", 2)
		s.role.applied, s.session = applied, s.NewSession(SessionConfig{})
		set.running = append(set.running, s)
		return s.session
	}
	for range 3*countedMax - 5 {
		add(1)
	}
	still, all := add(0), set.Sessions()
	looked := make(map[*Session]bool)
	turn := 0
	for range 3 {
		parts, due := set.DueForTruncation(turn)
		if len(due) != countedMax || len(parts) != len(all) {
			t.Fatalf("%d of %d are due", len(due), len(parts))
		}
		for _, part := range due {
			looked[part] = true
		}
		turn += len(due)
	}
	if len(looked) != len(all)-1 || looked[still] {
		t.Errorf("%d of %d were looked at", len(looked), len(all)-1)
	}
}

// A learner that was never heard of needs the whole log, and a gateway none of it.
func TestGatewayHoldsNoLog(t *testing.T) {
	m := paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "other", Kind: paxosgroup.Learner}}}
	for kind, want := range map[string]paxosgroup.Slot{config.KindLearner: 0, config.KindGateway: math.MaxUint64} {
		regions := []config.Region{{Name: "r1", Kind: config.KindVoter}, {Name: "other", Kind: kind}}
		if got := newMain(&config.Config{Region: "r1", Regions: regions}).heldByOthers(m, 1).Limit(); got != want {
			t.Errorf("beside a %s the log can be truncated up to slot %d, want %d", kind, got, want)
		}
	}
}

// A witness keeps what it does not know to be in enough databases. A gateway need not.
func TestNoCommitDependsOnAGateway(t *testing.T) {
	for _, tc := range []struct {
		file   string
		member paxosgroup.MemberKind
		want   paxosgroup.Slot
	}{{config.KindWitness, paxosgroup.Witness, 0}, {config.KindGateway, paxosgroup.Learner, 70}, {config.KindGateway, paxosgroup.Witness, 0}} {
		s := newMain(&config.Config{Region: "own", Regions: []config.Region{{Name: "r1", Kind: config.KindVoter}, {Name: "own", Kind: tc.file}}})
		st := paxosgroup.Status{ID: 2, Chosen: 70}
		st.Membership.Members = []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "own", Kind: tc.member}}
		if got := s.dispensable(st); got != tc.want {
			t.Errorf("%+v: the log is dispensable up to slot %d", tc, got)
		}
	}
}
