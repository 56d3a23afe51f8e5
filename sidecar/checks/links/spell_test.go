package links

import (
	"math/rand/v2"
	"testing"
	"time"
)

// Trickles of drawn lengths come with drawn pauses. The other regions are better in the heat, in the final, in both or in none.
func TestGeneratedSpells(t *testing.T) {
	const patience, noticedAfter, tick = 10 * time.Second, 2 * time.Second, 500 * time.Millisecond
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		ticks := func(least, most time.Duration) time.Duration {
			return least + tick*time.Duration(random.IntN(int((most-least)/tick)+1))
		}
		var s Spell
		var round Round
		var roundBegan, roundEnds time.Time
		now := time.Unix(1000, 0)
		for range 20 {
			better := map[Round]bool{Heat: random.IntN(4) > 0, Final: random.IntN(4) > 0}
			began, length := now, ticks(tick, 2*patience)
			inherited := round != NoRound // from the trickle before
			var lostAfter time.Duration
			finals := 0
			for end := now.Add(length + ticks(breakMax, patience)); now.Before(end); now = now.Add(tick) {
				age := now.Sub(began)
				var b Backlog
				if age >= noticedAfter && age < length {
					b = Backlog{Rate: 1000, Since: now.Add(-noticedAfter)}
				}
				if len(s.Observe(now, b, patience)) > 0 && lostAfter == 0 {
					lostAfter = age
				}
				if round != NoRound && !now.Before(roundEnds) {
					s.Ended(round, roundBegan, now, map[bool][]string{true: {"r2"}}[better[round]], patience)
					round = NoRound
				}
				if round == NoRound {
					round, roundBegan, roundEnds = s.Due(now, patience), now, now.Add(ticks(tick, tryFor))
					if round == Final {
						finals, roundEnds = finals+1, now.Add(tryFor)
					}
				}
			}
			deserved := better[Heat] && better[Final]
			switch {
			case lostAfter != 0 && (!deserved || lostAfter < patience || length <= patience):
				t.Fatalf("seed %d: lost after %v of a trickle of %v, with %v", seed, lostAfter, length, better)
			case deserved && length > patience && !inherited && lostAfter != patience:
				t.Fatalf("seed %d: lost after %v of a trickle of %v", seed, lostAfter, length)
			case finals > 0 && !better[Heat]:
				t.Fatalf("seed %d: the leader has sent ballast although no region was better", seed)
			}
		}
	}
}
