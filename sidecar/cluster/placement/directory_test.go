package placement

import (
	"errors"
	"slices"
	"testing"

	"quorate/paxosgroup"
)

type testShard struct{ view View }

func (s *testShard) View() View { return s.view }

func withShard(placed Record) (d Directory[*testShard], main, eu *testShard) {
	main, eu = &testShard{View{Group: 1, Placed: &Record{}}}, &testShard{View{Group: 2, Schemas: []string{"eu"}, Placed: &placed}}
	all := []*testShard{main, eu}
	return Directory[*testShard]{Known: all, Running: all, Marks: &Marks{}}, main, eu
}

func TestMainsGateOpensFirst(t *testing.T) {
	d, main, eu := withShard(Record{})
	if !slices.Equal(d.Gates(main), []*testShard{main, eu}) {
		t.Error("clients can write in a folded shard before the promotion is recorded")
	}
}

// A deposed leader may learn of a move before it has closed anything.
func TestGatesCloseAfterAMove(t *testing.T) {
	d, main, eu := withShard(Record{Apart: true, Decided: 7})
	if !slices.Contains(d.GatesToClose(main), eu) {
		t.Error("main leaves the gate of a shard open that another leader has unfolded")
	}
	if eu.view.Recorded = 7; slices.Contains(d.GatesToClose(main), eu) {
		t.Error("main closes the gate of a shard that this region may lead")
	}
	d, _, eu = withShard(Record{Decided: 9})
	if d.ClosesGate(eu) {
		t.Error("a folded shard closes the gate that belongs to main")
	}
	if eu.view.Open = true; !d.ClosesGate(eu) {
		t.Error("a folded shard leaves the gate open for its own log")
	}
}

// After a restart, a region takes up its logs one after the other. An image must not begin or end in between.
func TestLeadsOnly(t *testing.T) {
	d, main, eu := withShard(Record{Apart: true, Decided: 7})
	term := paxosgroup.Ballot{Counter: 2, Replica: 1}
	main.view.Proposing = term
	led := d.Tenures()
	if d.LeadsOnly(led) {
		t.Error("a log that this region may take up again counts as followed")
	}
	if eu.view.Proposing = term; d.LeadsOnly(led) || !d.LeadsOnly(d.Tenures()) {
		t.Error("a log that this region has taken up again does not count as led")
	}
	if eu.view.Proposing, eu.view.Settled = (paxosgroup.Ballot{}), true; !d.LeadsOnly(led) {
		t.Error("a log in which this region has settled does not count as followed")
	}
}

func TestMoved(t *testing.T) {
	d, main, eu := withShard(Record{Decided: 9})
	if d.ShardOf("eu") != eu || d.ShardOf("public") != main {
		t.Error("a folded shard does not keep its schemas")
	}
	if eu.view.Recorded = 7; !d.Moved("eu") || d.Moved("public") {
		t.Error("a fold that the database lacks does not concern exactly the schemas of that shard")
	}
	if eu.view.Recorded = 9; d.Moved("eu") {
		t.Error("a fold that the database has recorded counts as a move")
	}
}

func TestMayRepair(t *testing.T) {
	for _, tc := range []struct {
		name    string
		placed  Record
		learned paxosgroup.Slot
		want    bool
	}{
		{"never unfolded", Record{}, 0, true},
		{"folded, before the end of its log is learned", Record{Decided: 9, After: 5}, 4, false},
		{"folded", Record{Decided: 9, After: 5}, 5, true},
		{"unfolded again, before its opening is learned", Record{Apart: true, Decided: 12, Opened: 7, Gate: 1}, 4, false},
		{"opened, and learning again after a restart", Record{Apart: true, Decided: 12, Opened: 12, Gate: 6}, 4, false},
		{"opened", Record{Apart: true, Decided: 12, Opened: 12, Gate: 6}, 6, true},
	} {
		d, _, eu := withShard(tc.placed)
		if eu.view.Learned = tc.learned; d.MayRepair(eu) != tc.want {
			t.Errorf("%s: %v", tc.name, !tc.want)
		}
	}
}

// Also in a region that has never led the shard: its clients can draw values meanwhile.
func TestUnsettledShardIsNotCovered(t *testing.T) {
	d, main, eu := withShard(Record{Apart: true})
	eu.view.Proposing = paxosgroup.Ballot{Counter: 1, Replica: 1}
	if !d.Scope().Partial {
		t.Error("a sample covers values of main that it neither marks nor refuses")
	}
	if main.view.Settled = true; d.Scope().Partial {
		t.Error("a sample covers nothing, although main follows another region")
	}
}

func TestRecoveryOfAFailedMove(t *testing.T) {
	failure := errors.New("failed")
	for name, tc := range map[string]struct {
		move Move
		want []Recovery // by the step that fails
	}{
		"unfold": {Unfold(), []Recovery{Nothing, Reopen, Reopen, Reopen, Reopen, Resign}},
		"close":  {Close(), []Recovery{Reopen, Reopen, Reopen, Resign}},
		"fold":   {Fold(), []Recovery{Nothing, Nothing}},
	} {
		for at := range tc.move {
			done := 0
			got, err := tc.move.Run(func(Step) error {
				if done++; done > at {
					return failure
				}
				return nil
			})
			if got != tc.want[at] || !errors.Is(err, failure) || done != at+1 {
				t.Errorf("%s fails at %q: recovery %d after %d steps (%v), want %d", name, tc.move[at], got, done, err, tc.want[at])
			}
		}
	}
}
