package main

import (
	"io"
	"math"
	"testing"
)

func TestVerdict(t *testing.T) {
	for _, tc := range []struct {
		name    string
		figures map[string]float64
		passes  bool
	}{
		{"at the limits", map[string]float64{"a": 1.5, "b": 10}, true},
		{"above a limit", map[string]float64{"a": 1.51, "b": 10}, false},
		{"not a number", map[string]float64{"a": math.NaN(), "b": 10}, false},
		{"a counter that stands still", map[string]float64{"a": 0, "b": 10}, false},
		{"a counter that falls", map[string]float64{"a": -1, "b": 10}, false},
		{"a figure without a limit", map[string]float64{"a": 1, "b": 1, "c": 1}, false},
		{"a limit without a figure", map[string]float64{"a": 1}, false},
	} {
		r, err := newReport(io.Discard, "# limits\na 1.5 # why\n\nb 10\n")
		if err != nil {
			t.Fatal(err)
		}
		for name, value := range tc.figures {
			r.add(name, value, "")
		}
		if err := r.verdict(true); (err == nil) != tc.passes {
			t.Errorf("%s: the verdict is %v", tc.name, err)
		}
	}
}

func TestVerdictOnAFurtherDatabase(t *testing.T) {
	queries := func(n float64) [2]work {
		w := work{counts: map[string]float64{"queries": n}}
		return [2]work{w, w}
	}
	for _, tc := range []struct {
		name           string
		minute, commit float64
		passes         bool
	}{
		{"periodic queries between the commits", 21, 0.04, true},
		{"no query between the commits", 21, 0, true},
		{"a query for each commit", 21, 1, false},
		{"a counter that stands still", 0, 0, false},
		{"a counter that falls", 21, -0.04, false},
	} {
		r, err := newReport(io.Discard, limitsFile)
		if err != nil {
			t.Fatal(err)
		}
		furtherCost{minute: queries(tc.minute), committing: queries(tc.commit)}.report(r, false)
		if err := r.verdict(false); (err == nil) != tc.passes {
			t.Errorf("%s: the verdict is %v", tc.name, err)
		}
	}
}

func TestLimitsAreRead(t *testing.T) {
	if _, err := newReport(io.Discard, limits(true)); err != nil {
		t.Error(err)
	}
	for _, bad := range []string{"a", "a b", "a 1 2", "a 1\na 2"} {
		if _, err := newReport(io.Discard, bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}
