package standby

import (
	"flag"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

var (
	duration = flag.Duration("standby.duration", 0, "begin rounds for so long")
	rounds   = flag.Int("standby.rounds", shortRounds, "how many rounds to play, unless a duration is given")
	seed     = flag.Uint64("standby.seed", 0, "the seed (default: 1, or a random one if a duration is given)")
)

// shortRounds take about a minute, and play each kind.
const shortRounds = 3

// TestStandby checks the property. A failure prints its statements, and the command that repeats it.
func TestStandby(t *testing.T) {
	chosen := *seed
	if chosen == 0 && *duration > 0 {
		chosen = rand.Uint64N(1e9)
	}
	chosen = max(chosen, 1)
	t.Logf("seed %d", chosen)
	w := start(t, "", chosen)
	for end := time.Now().Add(*duration); time.Now().Before(end) || *duration == 0 && w.rounds < *rounds; {
		for _, d := range w.round() {
			t.Errorf("%s\nafter:\n  %s\nto repeat it: go test -count=1 -v ./test/standby -run '^TestStandby$' -standby.seed=%d -standby.rounds=%d",
				d, strings.Join(d.before, "\n  "), chosen, w.rounds)
		}
	}
	t.Logf("%d rounds, %d functions, %d statements, of which PostgreSQL has answered %d; %d sessions have outlasted their leader, and %d have ended",
		w.rounds, len(w.calls), w.tally.statements, w.tally.answered, w.tally.kept, w.tally.ended)
	for _, exception := range slices.Sorted(maps.Keys(w.tally.exceptions)) {
		t.Logf("%5d  %s", w.tally.exceptions[exception], exception)
	}
	if w.rounds >= shortRounds && (w.tally.kept == 0 || w.tally.answered < w.tally.statements/2) {
		t.Error("no session has outlasted its leader, or too many statements have failed: the rounds show little")
	}
}

// TestEveryFunctionIsJudged fails for a function that a new version of PostgreSQL has brought.
func TestEveryFunctionIsJudged(t *testing.T) {
	for _, f := range builtins(t, postgrestest.Start(t, nil)) {
		if familyOf(f.Name).name == "" {
			t.Errorf("%s(%s) is in no family of families_test.go: find out what it does in a follower and after a change of leader", f.Name, strings.Join(f.Arguments, ", "))
		}
	}
}

func TestListIsWhole(t *testing.T) {
	listed := map[string]bool{}
	for _, f := range families {
		if (f.own|f.refuses|f.accepts != 0) != (f.reason != "") || (f.refuses != 0) != (f.code != "") {
			t.Errorf("%s: an exception needs a reason, and a refusal its code", f.name)
		}
		for _, subject := range f.subjects() {
			if listed[subject] {
				t.Errorf("%s is listed twice", subject)
			}
			listed[subject] = true
		}
		for _, name := range f.kinds {
			if !slices.ContainsFunc(kinds, func(k kind) bool { return k.name == name }) {
				t.Errorf("%s: no kind is called %q", f.name, name)
			}
		}
	}
}
