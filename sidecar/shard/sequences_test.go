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
		main.tracker = sequence.NewTracker()
		main.tracker.Chosen([]entry.Mark{{Schema: "eu", Name: "s", Value: 7}, {Schema: "public", Name: "s", Value: 9}})
		sampled := main.scope()
		main.learnPlacement(5, &entry.Placement{Shard: "eu", Step: step})
		if marks := main.tracker.Marks(); len(marks) != 1 || marks[0].Schema != "public" {
			t.Errorf("%s: marks %v, want only main's", step, marks)
		}
		if main.within(sampled) {
			t.Errorf("%s: a sample from before still counts", step)
		}
	}
}

// Just before a shard leaves a log, its sequences get no more marks there, and sessions that
// draw from them are ended. That lasts no longer than the term.
func TestReleasedSequences(t *testing.T) {
	main, eu := withShard()
	eu.placed.Apart, eu.settled = false, true
	check := func(when string, marked bool) {
		t.Helper()
		sc := main.scope()
		sample := main.sampleOf(sequence.Sample{States: []sequence.State{{Schema: "eu"}}}, sc.led)
		if got, refused := len(sample.States) == 1, sc.follows && slices.Contains(sc.elsewhere.Only, "eu"); got != marked || refused == marked {
			t.Errorf("%s: marked: %v, refused: %v", when, got, refused)
		}
	}
	check("folded", true)
	eu.releasedIn = main.proposing
	check("released", false)
	main.proposing.Counter++
	check("in the next term", true)
}

// A shard between two terms of this region may have handed out values that no sample marks.
func TestUndecidedShardIsNotCovered(t *testing.T) {
	main, eu := withShard()
	eu.opened.term = paxosgroup.Ballot{Counter: 1, Replica: 1}
	without := main.scope()
	if !without.partial {
		t.Error("a sample without the shard's sequences covers positions")
	}
	eu.proposing = eu.opened.term
	if sc := main.scope(); sc.partial || sc.same(without) {
		t.Errorf("the shard leads again, and its sequences are not all read: %+v", sc)
	}
}
