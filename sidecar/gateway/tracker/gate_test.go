package tracker

import "testing"

// A cancel may overtake the first answers of its request. The wait must still be at the COMMIT, by when the server has
// announced the transaction's id.
func TestADoubtIsAwaitedAtTheCommit(t *testing.T) {
	for _, begin := range []string{"BEGIN", "START TRANSACTION"} {
		var g gate
		for position, tag := range []string{begin, "INSERT 0 1", "COMMIT", "INSERT 0 1"} {
			body := []byte(tag + "\x00")
			if held := g.holds(commandComplete, body, uint64(position), maybeMuted); held != (position >= 2) {
				t.Errorf("the tag %s at position %d is held: %t", tag, position, held)
			}
			g.passed(commandComplete, body)
		}
	}
}
