package sim

import (
	"testing"
	"time"

	"quorate/test/skip"
)

const (
	fragmentBytes = 128 // a piece has a quarter of it, so most rows span several
	statementsMax = 16  // of a transaction
)

// piecePoints are the points that only runs with pieces reach.
var piecePoints = []string{"piece proposed", "fragment proposed", "given up", "piece passed"}

func withPieces(p *shardPlan) { p.pieces = true }

// drawPieces completes a plan that has pieces. Each transaction takes dozens of slots, so there are fewer.
func (p *shardPlan) drawPieces(w *world) {
	p.writeEvery, p.aimEvery = 200*ms, 8
	p.statementMax = []time.Duration{10 * ms, 40 * ms, 100 * ms}[w.rng.IntN(3)]
	p.heldMax = 1 + w.rng.IntN(4)
	if p.favourite == "" {
		p.favourite = piecePoints[w.rng.IntN(len(piecePoints))]
	}
}

// TestPiecesUnderFaults is TestShardsUnderFaults with transactions that are sent while they run: see doc.go.
func TestPiecesUnderFaults(t *testing.T) {
	n := 60
	if skip.Brief() {
		n = 6
	}
	n, total := runShardSeeds(t, n, withPieces)
	if t.Failed() || n < 60 || !*simCover {
		return
	}
	want := []string{
		"commits in pieces of main", "commits in pieces apart", "commits in pieces folded", "commits in fragments", "commits undone",
		"pieces of several transactions", "pieces taken back", "schema changes taken back", "rollbacks not reported",
		"pieces at a term's end", "pieces at entry apart", "pieces at entry folded", "given up at a closed gate",
		"orphans given up", "commits whose pieces were given up",
		"truncations that keep pieces", "pieces applied from before an image", "pieces applied from before a restart",
	}
	for _, point := range piecePoints {
		want = append(want, "fault at "+point)
	}
	for _, k := range want {
		if total[k] == 0 {
			t.Errorf("no run had any %q: the simulator does not exercise it", k)
		}
	}
	inPieces := total["commits in pieces of main"] + total["commits in pieces apart"] + total["commits in pieces folded"]
	if 2*inPieces <= total["commits"] {
		t.Errorf("only %d of %d commits had pieces", inPieces, total["commits"])
	}
}
