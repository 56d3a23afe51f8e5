package health

import (
	"testing"
	"time"
)

func TestEveryProblemIsTold(t *testing.T) {
	for _, tc := range []struct {
		faults, notes []string
		want          string
	}{
		{nil, []string{""}, "ok"},
		{nil, []string{"roles wait", "replay is slow"}, "ok, but roles wait; replay is slow"},
		{[]string{"the disk is full", "no quorum answers", "the disk is full"}, nil, "the disk is full; no quorum answers"},
		{[]string{"the disk is full"}, []string{"replay is slow"}, "the disk is full; also: replay is slow"},
	} {
		var p Report
		for _, f := range tc.faults {
			p.Add(OutOfService, Of(f, "fix it"))
		}
		for _, n := range tc.notes {
			p.Add(ReplayLag, Of(n, ""))
		}
		if got := p.String(); got != tc.want {
			t.Errorf("%q, want %q", got, tc.want)
		}
	}
}

func TestStartingIsNotOK(t *testing.T) {
	var r Report
	r.Add(ReplayLag, Of("replay is slow", ""))
	r.Add(Starting, Of("it is starting", ""))
	if got := r.String(); got != "it is starting; replay is slow" {
		t.Errorf("HEALTH is %q", got)
	}
}

func TestBoardOrdersByKind(t *testing.T) {
	var b Board
	now := time.Now()
	b.AddSource(func(shard string, _ time.Time, r *Report) { r.Add(Feed, Of("the feed of "+shard+" lags", "")) })
	b.Set(LogLevel, Of("a region is old", ""))
	b.Set(NoFollowerLeft, Of("nobody follows", ""))
	if r := b.Report("eu", now); r.String() != "nobody follows; also: the feed of eu lags; a region is old" || !r.Healthy() {
		t.Errorf("with an alarm: %q, healthy: %v", r, r.Healthy())
	}
	b.Clear(LogLevel)
	b.Set(Divergent, Of("divergent", ""))
	if r := b.Report("main", now); r.String() != "nobody follows; divergent; also: the feed of main lags" || r.Healthy() {
		t.Errorf("with a fault: %q, healthy: %v", r, r.Healthy())
	}
}
