package flow

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// actors are those who call transitions, each with what it knows itself: the checks rely on that, and not
// on the machine's fields.
type actors struct {
	State
	at Position

	asked                                    int
	moves, reads, wantsReading, lost, resend bool
	freezes, parks, drains                   bool
}

var steps = []struct {
	name string
	do   func(*actors, *rand.Rand)
}{
	{"talk", func(a *actors, r *rand.Rand) {
		if !a.at.Idle || a.MayForward(a.at) { // a server finishes what it has
			a.at.Idle = r.IntN(2) == 0
			a.at.Written = !a.at.Idle && r.IntN(2) == 0
		}
	}},
	{"ask move", func(a *actors, _ *rand.Rand) {
		if !a.Lost() {
			a.AskMove()
			a.asked++
		}
	}},
	{"begin move", func(a *actors, r *rand.Rand) {
		if concerned := r.IntN(2) == 0; a.asked > 0 {
			a.BeginMove(concerned)
			a.asked, a.moves = a.asked-1, a.moves || concerned
		}
	}},
	{"freeze", func(a *actors, _ *rand.Rand) { a.Freeze(); a.freezes = a.freezes || a.moves || a.asked > 0 }},
	{"stay", func(a *actors, _ *rand.Rand) { a.Stay(); a.freezes, a.parks = false, false }},
	{"release", func(a *actors, _ *rand.Rand) { a.Release(); a.moves, a.freezes, a.parks = false, false, false }},
	{"park", func(a *actors, _ *rand.Rand) { a.Park(); a.parks = true }},
	{"unpark", func(a *actors, _ *rand.Rand) { a.Unpark(); a.parks = false }},
	{"dismiss", func(a *actors, r *rand.Rand) { a.drains = r.IntN(4) == 0; a.Dismiss(a.drains) }},
	{"want reading", func(a *actors, _ *rand.Rand) { a.WantReading(); a.wantsReading = true }},
	{"begin reading", func(a *actors, _ *rand.Rand) { a.reads = a.BeginReading(a.at) || a.reads }},
	{"end reading", func(a *actors, _ *rand.Rand) { a.EndReading(); a.reads, a.wantsReading = false, false }},
	{"lose", func(a *actors, _ *rand.Rand) { a.lost = a.Lose() }},
	{"recover", func(a *actors, r *rand.Rand) {
		if a.lost {
			a.lost, a.resend = false, r.IntN(2) == 0
			a.Recover(a.resend)
		}
	}},
	{"resent", func(a *actors, _ *rand.Rand) { a.Resent(); a.resend = false }},
}

// broken names the rule that does not hold; empty: all do.
func (a *actors) broken() string {
	may := a.MayForward(a.at)
	between := a.moves || a.asked > 0 || a.parks || a.drains || a.wantsReading
	stopped := a.lost || a.resend || a.reads || a.freezes && !a.at.Written
	switch {
	case may && stopped:
		return "the client reaches a server that is lost, frozen or being asked"
	case may && between && a.at.Idle:
		return "a client that is held begins a transaction"
	case !may && !stopped && !(between && a.at.Idle):
		return "the client waits for nobody"
	case a.lost && (a.moves || a.asked > 0 || a.reads):
		return "a recovery runs beside a move or a reading"
	case a.AtRest(a.at) && (a.reads || a.lost || a.resend):
		return "a move may ask a server that is busy or lost"
	}
	return ""
}

func TestGeneratedOrdersOfNotices(t *testing.T) {
	var reads, losses int
	for seed := range uint64(2000) {
		r, a := rand.New(rand.NewPCG(seed, 0)), &actors{at: Position{Idle: true}}
		var done []string
		for range 60 {
			step := steps[r.IntN(len(steps))]
			step.do(a, r)
			done = append(done, step.name)
			if rule := a.broken(); rule != "" {
				t.Fatalf("seed %d: %s, after: %s", seed, rule, strings.Join(done, ", "))
			}
			if a.reads {
				reads++
			}
			if a.lost {
				losses++
			}
		}
		if a.End(); !a.MayForward(a.at) || a.BeginReading(a.at) || a.CancelWaiting() {
			t.Fatalf("seed %d: something waits or begins in a session that has ended, after: %s", seed, strings.Join(done, ", "))
		}
	}
	if reads == 0 || losses == 0 {
		t.Errorf("%d steps were within a reading and %d within a recovery", reads, losses)
	}
}

func TestCancelIsPassedOnOnce(t *testing.T) {
	var s State
	if s.CancelWaiting() {
		t.Error("a cancel is put off although no request waits")
	}
	s.Wait(true)
	if !s.CancelWaiting() || s.CancelWaiting() {
		t.Error("two cancels of a waiting request are not passed on as one")
	}
	if s.Cancelled(); !s.CancelWaiting() {
		t.Error("a later cancel is not passed on")
	}
}
