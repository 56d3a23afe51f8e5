package sequence

import "testing"

// TestRewrittenSequenceGetsNewMark: RESTART to a value below the mark moves the sequence back
// in the other regions, although it moves forward here. The old mark covers nothing then.
func TestRewrittenSequenceGetsNewMark(t *testing.T) {
	tracker := NewTracker()
	state := State{OID: 1, File: 1, Schema: "public", Name: "s", Increment: 1, Min: 1, Max: 1 << 40, LastValue: 33, Called: true}
	tracker.Chosen(tracker.Need(Sample{Whole: true, States: []State{state}}))
	state.File, state.LastValue = 2, 532
	sample := Sample{States: []State{state}}
	marks := tracker.Need(sample)
	if len(marks) != 1 || marks[0].Value < state.LastValue || tracker.Covered(sample) {
		t.Fatalf("marks %v, covered without them: %v", marks, tracker.Covered(sample))
	}
	if tracker.Chosen(marks); !tracker.Covered(sample) {
		t.Error("the new mark does not cover the sequence")
	}
}
