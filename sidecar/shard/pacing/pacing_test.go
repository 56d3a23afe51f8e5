package pacing

import (
	"testing"
	"time"
)

var (
	all   = Rules{Rest: true, DeferCapture: true}
	start = time.Unix(1000, 0)
)

func TestRest(t *testing.T) {
	for _, c := range []struct {
		rules Rules
		took  time.Duration
		busy  float64
		more  bool
		want  time.Duration // from the beginning of the batch to the next
	}{
		{all, time.Millisecond, 0, false, 0},
		{all, time.Millisecond, 1, false, restMin},
		{all, 4 * time.Millisecond, 0.5, false, 20 * time.Millisecond},
		{all, 4 * time.Millisecond, 1, false, 40 * time.Millisecond},
		{all, time.Second, 1, false, restMax},
		{all, time.Millisecond, 1, true, 0},
		{Rules{}, time.Millisecond, 1, false, 0},
	} {
		p := New(c.rules)
		p.Begin(start, 100)
		p.End(start.Add(c.took), 1, c.more, c.busy)
		if got := p.Rest(start); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

// A region that falls behind because single changes are slow applies few at a time, so that its
// progress can be seen.
func TestEntriesOfABatch(t *testing.T) {
	for _, tc := range []struct {
		n    int
		took time.Duration
		want int
	}{
		{entriesMax, 300 * time.Millisecond, entriesMax},
		{1, time.Millisecond, 1_000},
		{500, 10 * time.Second, 50},
		{2, 5 * time.Second, entriesMin},
		{100, 0, entriesMax},
	} {
		p := New(Rules{})
		p.Begin(start, 0)
		p.End(start.Add(tc.took), tc.n, false, 0)
		if got := p.Entries(); got != tc.want {
			t.Errorf("after %d in %v: %d, want %d", tc.n, tc.took, got, tc.want)
		}
	}
}

func TestCaptureIsDeferredForALimitedTime(t *testing.T) {
	p := New(all)
	for _, step := range []struct {
		at    time.Duration
		bytes int
		until time.Duration // 0: not deferred
	}{
		{0, backlogBytes - 1, 0},
		{time.Second, backlogBytes, 2 * time.Second},
		{10500 * time.Millisecond, backlogBytes / 2, time.Second + deferMax},
		{20 * time.Second, backlogBytes, time.Second + deferMax},
		{21 * time.Second, 100, 0},
	} {
		until := p.Begin(start.Add(step.at), step.bytes)
		if until.IsZero() != (step.until == 0) || step.until != 0 && until.Sub(start) != step.until {
			t.Errorf("%+v: until %v", step, until.Sub(start))
		}
	}
	if until := New(Rules{Rest: true}).Begin(start, backlogBytes); !until.IsZero() {
		t.Error("capture is deferred although the rule is off")
	}
}

func TestUnknownRuleIsRefused(t *testing.T) {
	if _, err := ParseRules("of"); err == nil {
		t.Error("a typing error is taken for a rule")
	}
}
