package placement

import (
	"math"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// Another log may set a sequence anywhere. A mark from before the move would set it back, or cover
// values of which no other region knows.
func TestMarksDoNotOutliveAMove(t *testing.T) {
	for name, move := range map[string]func(Directory[*testShard], *testShard){
		"this region lets the shard go": func(d Directory[*testShard], eu *testShard) { d.Release(eu, paxosgroup.Ballot{Counter: 1, Replica: 1}) },
		"it learns of a move":           func(d Directory[*testShard], eu *testShard) { d.Learn(eu, 7, &entry.Placement{Step: entry.Apart}) },
	} {
		d, _, eu := withShard(Record{})
		tracker := sequence.NewTracker()
		drawn := sequence.State{OID: 1, Schema: "public", Name: "ids", LastValue: 500, Called: true, Increment: 1, Min: 1, Max: math.MaxInt64}
		moved := drawn
		moved.OID, moved.Schema = 2, "eu"
		tracker.Chosen(tracker.Need(sequence.Sample{At: time.Unix(1e9, 0), States: []sequence.State{drawn, moved}}))
		if marks := tracker.Marks(); len(marks) != 2 {
			t.Fatalf("the marks are %v, want one for each sequence", marks)
		}
		d.Marks.Tracker = tracker
		move(d, eu)
		if marks := d.Marks.Tracker.Marks(); len(marks) != 1 || marks[0].Schema != "public" {
			t.Errorf("%s: the marks are %v, want only that in schema public", name, marks)
		}
	}
}
