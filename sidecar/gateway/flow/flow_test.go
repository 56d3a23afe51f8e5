package flow

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// actors try any transition at any time, and believe the machine's answer. The checks rely on what they
// were told, and not on the machine's fields.
type actors struct {
	State
	at Position

	asked                                    int
	moves, reads, wantsReading, lost, resend bool
	freezes, parks, drains                   bool
	waits, cancelled, withdraws              bool
	owed, clears, over                       bool // owed: the recovery answers an earlier request
	writers                                  int
}

// steps return whether the machine has allowed them.
var steps = []struct {
	name string
	do   func(*actors, *rand.Rand) bool
}{
	{"answer", func(a *actors, r *rand.Rand) bool {
		if a.at.Due && !a.lost && !a.resend {
			idle := r.IntN(2) == 0
			a.at = Position{Idle: idle, Quiet: true, Written: !idle && r.IntN(2) == 0}
		}
		return true
	}},
	{"arrive", func(a *actors, _ *rand.Rand) bool { return note(a.Arrive(), &a.waits, true) }},
	{"cancel", func(a *actors, _ *rand.Rand) bool { return note(a.Cancel(), &a.cancelled, true) }},
	{"admit", func(a *actors, r *rand.Rand) bool {
		if !a.waits || a.withdraws {
			return true
		}
		switch a.Admit(a.at) {
		case Wait:
			return false
		case Withdraw:
			a.withdraws = true
		case Abort:
			a.End()
			a.over = true
		case Forward:
			a.Done()
			partial := r.IntN(4) == 0
			a.waits, a.cancelled, a.at = false, false, Position{Due: true, Answering: !partial, Partial: partial, Written: a.at.Written}
		}
		return true
	}},
	{"withdrawn", func(a *actors, _ *rand.Rand) bool {
		if a.withdraws {
			a.Done()
			a.waits, a.cancelled, a.withdraws, a.at.Behind = false, false, false, true
		}
		return true
	}},
	{"catch up", func(a *actors, _ *rand.Rand) bool { return note(a.MayCatchUp(a.at), &a.at.Behind, false) }},
	{"ask move", func(a *actors, _ *rand.Rand) bool { return count(a.AskMove(), &a.asked) }},
	{"begin move", func(a *actors, r *rand.Rand) bool {
		concerned := r.IntN(2) == 0
		a.asked = max(0, a.asked-1)
		return note(a.BeginMove(concerned), &a.moves, a.moves || concerned)
	}},
	{"hold", func(a *actors, _ *rand.Rand) bool { return note(a.Hold(), &a.moves, true) }},
	{"freeze", func(a *actors, _ *rand.Rand) bool { return note(a.Freeze(), &a.freezes, true) }},
	{"stay", func(a *actors, _ *rand.Rand) bool { a.Stay(); a.freezes, a.parks = false, false; return true }},
	{"release", func(a *actors, _ *rand.Rand) bool {
		a.Release()
		a.moves, a.freezes, a.parks = false, false, false
		return true
	}},
	{"park", func(a *actors, _ *rand.Rand) bool { a.Park(); a.parks = true; return true }},
	{"unpark", func(a *actors, _ *rand.Rand) bool { a.Unpark(); a.parks = false; return true }},
	{"dismiss", func(a *actors, r *rand.Rand) bool { a.drains = r.IntN(4) == 0; a.Dismiss(a.drains); return true }},
	{"want reading", func(a *actors, _ *rand.Rand) bool { a.WantReading(); a.wantsReading = true; return true }},
	{"begin reading", func(a *actors, _ *rand.Rand) bool { return note(a.BeginReading(a.at), &a.reads, true) }},
	{"end reading", func(a *actors, _ *rand.Rand) bool {
		a.EndReading()
		a.reads, a.wantsReading = false, false
		return true
	}},
	{"lose", func(a *actors, _ *rand.Rand) bool {
		return note(a.Lose(a.at), &a.lost, true) && note(true, &a.owed, a.owed || a.at.Due)
	}},
	{"conclude", func(a *actors, _ *rand.Rand) bool { // the client gets that answer later
		if a.lost {
			a.at = Position{Idle: true, Quiet: true, Behind: a.at.Behind}
		}
		return true
	}},
	{"recover", func(a *actors, _ *rand.Rand) bool {
		if !a.Recover(a.at.Due) {
			return false
		}
		a.lost, a.owed, a.resend = false, false, a.at.Due
		return true
	}},
	{"resent", func(a *actors, _ *rand.Rand) bool { return note(a.Resent(), &a.resend, false) }},
	{"begin delivery", func(a *actors, _ *rand.Rand) bool { return count(a.BeginDelivery(), &a.writers) }},
	{"end delivery", func(a *actors, _ *rand.Rand) bool { a.EndDelivery(); a.writers = 0; return true }},
	{"clear", func(a *actors, r *rand.Rand) bool { return r.IntN(8) > 0 || note(a.Clear(a.at), &a.clears, true) }},
}

func note(allowed bool, fact *bool, is bool) bool {
	if allowed {
		*fact = is
	}
	return allowed
}

func count(allowed bool, n *int) bool {
	if allowed {
		*n++
	}
	return allowed
}

// broken names the rule that does not hold; empty: all do.
func (a *actors) broken() string {
	trial := a.State
	verdict := trial.Admit(a.at)
	may, withdrawn := verdict == Forward, a.cancelled && !a.at.Partial
	held := (a.moves || a.asked > 0 || a.parks || a.drains || a.wantsReading) && a.at.Idle
	stopped := a.lost || a.resend || a.reads || a.freezes && !a.at.Written
	switch {
	case a.lost && (a.moves || a.asked > 0 || a.reads || a.clears):
		return "a recovery runs beside a move, a reading or a clearing"
	case a.AtRest(a.at) && (a.reads || a.lost || a.resend):
		return "a move may ask a server that is busy or lost"
	case may != a.MayAsk(a.at) && !a.cancelled && !a.at.Behind:
		return "a request is forwarded without the gateway's question, or waits for it in vain"
	case a.writers > 1:
		return "two goroutines write to the client"
	case a.cancelled && !a.waits:
		return "a cancel is kept for a later request"
	case a.MayCatchUp(a.at) && (stopped || held || a.withdraws || a.at.Due):
		return "the gateway catches up with a server that may get nothing"
	case a.at.Due && !a.at.Behind && !a.lost && !a.clears && a.RunsNothing(a.at):
		return "a cancel does not reach the server that has the request"
	case a.withdraws:
	case may && stopped:
		return "the client reaches a server that is lost, frozen or being asked"
	case may && held:
		return "a client that is held begins a transaction"
	case may && (a.cancelled || a.at.Behind):
		return "a cancelled request runs, or a later one before the server has caught up"
	case verdict == Withdraw && (!a.cancelled || a.at.Due || a.owed):
		return "a request fails that was not cancelled, or before an earlier one has its answer"
	case verdict != Withdraw && withdrawn && !a.at.Due && !a.owed:
		return "a cancel is not answered at once"
	case verdict == Wait && !stopped && !held && !withdrawn && !a.at.Behind:
		return "the client waits for nobody"
	}
	return ""
}

func TestGeneratedOrdersOfNotices(t *testing.T) {
	allowed, refused := map[string]bool{}, map[string]bool{}
	for seed := range uint64(3000) {
		r, a := rand.New(rand.NewPCG(seed, 0)), &actors{at: Position{Idle: true, Quiet: true}}
		var done []string
		for range 100 {
			step, before := steps[r.IntN(len(steps))], a.State
			ok := step.do(a, r)
			done = append(done, step.name)
			if a.over {
				break
			}
			rule := a.broken()
			if !ok && step.name != "admit" && a.State != before {
				rule = "a transition that was refused has changed something"
			}
			if rule != "" {
				t.Fatalf("seed %d: %s, after: %s", seed, rule, strings.Join(done, ", "))
			}
			allowed[step.name], refused[step.name] = allowed[step.name] || ok, refused[step.name] || !ok
		}
		a.End()
		a.EndDelivery()
		if !a.isOver(Position{Due: true, Answering: true, MidMessage: true, Asking: true, Detached: true, Behind: true, Interposed: true}) {
			t.Fatalf("seed %d: something waits or begins in a session that has ended, after: %s", seed, strings.Join(done, ", "))
		}
	}
	for _, name := range []string{"arrive", "cancel", "admit", "catch up", "ask move", "begin move", "hold", "freeze", "begin reading", "lose", "recover", "resent", "begin delivery", "clear"} {
		if !allowed[name] || !refused[name] {
			t.Errorf("%s was allowed: %v, and refused: %v; want both", name, allowed[name], refused[name])
		}
	}
}

// isOver reports whether nothing waits at a position, and nothing begins even in an idle session.
func (s *State) isOver(at Position) bool {
	idle := Position{Idle: true, Quiet: true}
	return s.Admit(at) == Drop && s.MayHear() && s.MayTell(at) && !s.MayAsk(idle) && s.LevelIsSettled(at) && s.MayUseTurn(at) && s.MayCatchUp(at) &&
		s.FateIsKnown(at, false) && s.HasOutlasted(false) &&
		!s.BeginReading(idle) && !s.AskMove() && !s.Hold() && !s.Arrive() && !s.Cancel() && !s.Clear(idle)
}
