package sequence

import "testing"

// While another log ordered a sequence it may have been set back. The old mark would cover it,
// though no other region has that mark any more.
func TestMarksOfAnotherLogAreForgotten(t *testing.T) {
	kept, moved := ascending(500, 0, true), ascending(500, 0, true)
	moved.OID, moved.Schema = 2, "eu"
	before := NewTracker()
	settle(t, before, Sample{At: start, States: []State{kept, moved}})

	after := before.Without(func(schema string) bool { return schema == "eu" })
	if marks := after.Marks(); len(marks) != 1 || marks[0].Schema != "public" {
		t.Errorf("marks %v, want only that in schema public", marks)
	}
	moved.LastValue = 600
	if marks := settle(t, after, Sample{At: start, Whole: true, States: []State{kept, moved}}); len(marks) != 1 || marks[0].Schema != "eu" {
		t.Errorf("marks %v, want a new one in schema eu only", marks)
	}
	if marks := before.Marks(); len(marks) != 2 {
		t.Errorf("the original has changed: %v", marks)
	}
}
