package role

import (
	"testing"

	"quorate/paxosgroup"
)

var (
	earlier = paxosgroup.Ballot{Counter: 1, Replica: 1}
	foreign = paxosgroup.Ballot{Counter: 2, Replica: 2}
	ours    = paxosgroup.Ballot{Counter: 3, Replica: 1}

	leader   = Inputs{Elected: true, Ballot: ours, Term: ours, OwnTerm: true, Lineage: true, MayOpen: true, Proposing: ours, Open: true, Synchronous: true}
	follower = Inputs{Ballot: foreign, Term: foreign, MayOpen: true, Settled: true, Synchronous: true}
)

func depose(in *Inputs) {
	in.Elected, in.Ballot, in.Term, in.OwnTerm, in.Lineage, in.Proposing = false, foreign, foreign, false, false, paxosgroup.Ballot{}
}

func TestNext(t *testing.T) {
	for _, tc := range []struct {
		name   string
		from   Inputs
		change func(*Inputs)
		want   Action
	}{
		{"a leader", leader, func(*Inputs) {}, Lead},
		{"with commits in flight", leader, func(in *Inputs) { in.Unresolved = 3 }, Lead},
		{"whose stream is starting over", leader, func(in *Inputs) { in.Proposing, in.Unproposed, in.Restarting = earlier, true, true }, Lead},
		{"whose clients are blocked", leader, func(in *Inputs) { in.Blocked = true }, Admit},
		{"whose database is divergent", leader, func(in *Inputs) { in.Divergent, in.Blocked = true, true }, Quarantine},
		{"elected again", leader, func(in *Inputs) { in.Proposing = earlier }, Resume},
		{"elected again, before its opening is effective", leader, func(in *Inputs) { in.Term, in.Proposing = earlier, earlier }, Wait},
		{"with a commit that was not proposed", leader, func(in *Inputs) { in.Unproposed = true }, Resume},
		{"whose server has crashed", leader, func(in *Inputs) { in.Open, in.Proposing = false, paxosgroup.Ballot{} }, Resume},
		{"without a quorum: its commits may still become effective", leader, func(in *Inputs) { in.Elected, in.Unresolved = false, 2 }, Wait},
		{"deposed", leader, depose, Settle},
		{"deposed with commits in no log", leader, func(in *Inputs) { depose(in); in.Unresolved = 1 }, Diverge},
		{"elected again in a closed log", leader, func(in *Inputs) { in.MayOpen, in.Open, in.Proposing = false, false, earlier }, Settle},
		{"that has closed its log", leader, func(in *Inputs) {
			in.MayOpen, in.Open, in.Settled, in.Proposing = false, false, true, paxosgroup.Ballot{}
		}, Wait},
		{"a follower", follower, func(*Inputs) {}, Wait},
		{"in a new session", follower, func(in *Inputs) { in.Settled = false }, Settle},
		{"with an open fence", follower, func(in *Inputs) { in.Open = true }, Settle},
		{"blocked because of another shard", follower, func(in *Inputs) { in.Blocked = true }, Admit},
		{"blocked, with a commit in no log", follower, func(in *Inputs) { in.Blocked, in.Unresolved = true, 1 }, Diverge},
		{"elected", follower, func(in *Inputs) { in.Elected, in.Ballot = true, ours }, Promote},
		{"elected before it has settled", follower, func(in *Inputs) { in.Elected, in.Ballot, in.Settled = true, ours, false }, Settle},
		{"elected in a folded shard", follower, func(in *Inputs) { in.Elected, in.Ballot, in.MayOpen = true, ours, false }, Wait},
	} {
		in := tc.from
		tc.change(&in)
		if got := Next(in); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
}

// The invariants of the package hold for every combination of inputs.
func TestNextForAllInputs(t *testing.T) {
	for bits := range 1 << 13 {
		bit := func() bool {
			set := bits&1 == 1
			bits >>= 1
			return set
		}
		ballots := map[bool]paxosgroup.Ballot{false: earlier, true: ours}
		in := Inputs{
			Elected: bit(), Ballot: ours, Term: ballots[bit()], OwnTerm: bit(), Lineage: bit(), MayOpen: bit(), Proposing: ballots[bit()],
			Restarting: bit(), Unproposed: bit(), Open: bit(), Settled: bit(), Blocked: bit(), Divergent: bit(),
		}
		if bit() {
			in.Unresolved = 1
		}
		ok := true
		switch action := Next(in); action {
		case Promote:
			ok = in.Elected && in.MayOpen && in.Settled && !in.Open && !in.Lineage && in.Unresolved == 0
		case Resume:
			ok = in.Elected && in.MayOpen && in.Lineage && in.OwnTerm && in.Term == in.Ballot
		case Diverge:
			ok = !in.Lineage && in.Unresolved > 0
		}
		if !ok || in.Divergent != (Next(in) == Quarantine) {
			t.Fatalf("%v for %+v", Next(in), in)
		}
	}
}

func TestElectable(t *testing.T) {
	for _, tc := range []struct {
		name   string
		from   Inputs
		change func(*Inputs)
		want   bool
	}{
		{"a leader", leader, func(*Inputs) {}, true},
		{"deposed, before it has settled", leader, depose, false},
		{"a follower", follower, func(*Inputs) {}, true},
		{"whose replay has stopped", follower, func(in *Inputs) { in.Conflict = true }, false},
		{"whose COMMIT may not wait", follower, func(in *Inputs) { in.Synchronous = false }, false},
		{"whose database is divergent", follower, func(in *Inputs) { in.Divergent = true }, false},
	} {
		in := tc.from
		tc.change(&in)
		if got := Electable(in); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestLineage(t *testing.T) {
	var none paxosgroup.Ballot
	if Lineage(none, none) || Lineage(earlier, foreign) || !Lineage(ours, foreign) || !Lineage(earlier, none) {
		t.Error("a lineage needs a promotion, and no foreign term after it")
	}
}
