package decoding

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// What a run must have exercised.
const (
	countCompared  = "transactions that were compared"
	countStreamed  = "  of which were sent in pieces"
	countAtRisk    = "  of which also had a rollback, and a schema change of another session"
	countMessages  = "messages of applications that were compared"
	countRolledTo  = "rollbacks to a savepoint"
	countAborted   = "rollbacks of a whole transaction"
	countBetween   = "schema changes committed beside an open transaction"
	countOwn       = "schema changes within a transaction"
	countPauses    = "pauses of the decoder"
	countRepeated  = "rounds in which the sidecar had transactions decoded again"
	countRestarted = "walsenders that the test has ended"
)

// tally counts what a run has exercised and found.
type tally struct {
	began  time.Time
	counts map[string]int
	steps  map[string]int // It counts the steps of each kind that the server has accepted.
	finds  map[string][]string
}

func newTally() *tally {
	return &tally{counts: map[string]int{}, steps: map[string]int{}, finds: map[string][]string{}}
}

func (t *tally) begin() {
	if t.began.IsZero() {
		t.began = time.Now()
	}
}

func (t *tally) found(kind string, seed uint64) {
	t.finds[kind] = append(t.finds[kind], fmt.Sprintf("seed %d after %s", seed, time.Since(t.began).Round(time.Second)))
}

func (t *tally) hasFound(prefix string) bool {
	return prefix != "" && slices.ContainsFunc(slices.Collect(maps.Keys(t.finds)), func(kind string) bool { return strings.HasPrefix(kind, prefix) })
}

var required = []string{countCompared, countStreamed, countAtRisk, countMessages, countRolledTo, countAborted, countBetween, countOwn, countPauses, countRepeated}

// requireCoverage fails a run that has judged nothing, or a whole one that has left out a kind of work.
func (t *tally) requireCoverage(test *testing.T, whole bool) {
	for _, what := range required {
		if t.counts[what] == 0 && !test.Failed() && (whole || what == countCompared) {
			test.Errorf("the run has had no %s", strings.TrimSpace(what))
		}
	}
}

func (t *tally) String() string {
	var text strings.Builder
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(t.counts)), func(what string) bool { return slices.Contains(required, what) })
	for _, what := range slices.Concat(required, others) {
		if t.counts[what] > 0 {
			fmt.Fprintf(&text, "%7d %s\n", t.counts[what], what)
		}
	}
	var steps []string
	for _, kind := range slices.Sorted(maps.Keys(t.steps)) {
		steps = append(steps, fmt.Sprint(kind, " ", t.steps[kind]))
	}
	fmt.Fprintf(&text, "steps: %s\n", strings.Join(steps, ", "))
	for _, kind := range slices.Sorted(maps.Keys(t.finds)) {
		fmt.Fprintf(&text, "found that %s: %s\n", kind, strings.Join(t.finds[kind], ", "))
	}
	return text.String()
}
