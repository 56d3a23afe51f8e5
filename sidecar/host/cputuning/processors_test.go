package cputuning

import (
	"runtime"
	"testing"
)

func TestShare(t *testing.T) {
	t.Setenv("GOMAXPROCS", "")
	before := runtime.GOMAXPROCS(4)
	t.Cleanup(func() { all = 0; runtime.GOMAXPROCS(before) })
	want := func(when string, n int) {
		t.Helper()
		if got := runtime.GOMAXPROCS(0); got != n {
			t.Errorf("%s: %d processors, want %d", when, got, n)
		}
	}
	All()()
	want("before Share", 4)
	Share()
	Share()
	want("usually", 2)
	a, b := All(), All()
	want("with a backlog", 4)
	a()
	a()
	want("with another backlog", 4)
	b()
	want("without", 2)
}

func TestShareLeavesTheEnvironmentsNumber(t *testing.T) {
	t.Setenv("GOMAXPROCS", "3")
	before := runtime.GOMAXPROCS(3)
	t.Cleanup(func() { all = 0; runtime.GOMAXPROCS(before) })
	Share()
	release := All()
	defer release()
	if got := runtime.GOMAXPROCS(0); got != 3 {
		t.Errorf("%d processors, want 3", got)
	}
}
