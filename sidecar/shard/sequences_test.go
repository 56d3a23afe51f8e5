package shard

import (
	"slices"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

func TestMarksEndWithThePlacement(t *testing.T) {
	for _, step := range []entry.Step{entry.Apart, entry.Opened, entry.Closed, entry.Folded} {
		main, _ := withShard()
		main.set.Directory().Marks.Tracker = sequence.NewTracker()
		main.set.Directory().Marks.Tracker.Chosen([]entry.Mark{{Schema: "eu", Name: "s", Value: 7}, {Schema: "public", Name: "s", Value: 9}})
		sampled := main.set.Directory().Scope()
		main.set.learnPlacement(5, &entry.Placement{Shard: "eu", Step: step})
		if marks := main.set.Directory().Marks.Tracker.Marks(); len(marks) != 1 || marks[0].Schema != "public" {
			t.Errorf("%s: marks %v, want only main's", step, marks)
		}
		if main.set.Directory().Within(sampled) {
			t.Errorf("%s: a sample from before still counts", step)
		}
	}
}

// Just before a shard leaves a log, its sequences get no more marks there, and sessions that
// draw from them are ended. That lasts no longer than the term.
func TestReleasedSequences(t *testing.T) {
	main, eu := withShard()
	eu.placed.Apart, eu.role.settled = false, true
	check := func(when string, marked bool) {
		t.Helper()
		sc := main.set.Directory().Scope()
		sample := main.set.Directory().SampleOf(sequence.Sample{States: []sequence.State{{Schema: "eu"}}}, sc.Led)
		if got, refused := len(sample.States) == 1, sc.Follows && slices.Contains(sc.Elsewhere.Only, "eu"); got != marked || refused == marked {
			t.Errorf("%s: marked: %v, refused: %v", when, got, refused)
		}
	}
	check("folded", true)
	main.set.Directory().Release(eu, main.role.proposing)
	check("released", false)
	main.role.proposing.Counter++
	check("in the next term", true)
}

// A shard between two terms of this region may have handed out values that no sample marks.
func TestUndecidedShardIsNotCovered(t *testing.T) {
	main, eu := withShard()
	eu.role.opened.term = paxosgroup.Ballot{Counter: 1, Replica: 1}
	without := main.set.Directory().Scope()
	if !without.Partial {
		t.Error("a sample without the shard's sequences covers positions")
	}
	eu.role.proposing = eu.role.opened.term
	if sc := main.set.Directory().Scope(); sc.Partial || sc.Same(without) {
		t.Errorf("the shard leads again, and its sequences are not all read: %+v", sc)
	}
}
