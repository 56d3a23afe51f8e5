package cputuning

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestPressure(t *testing.T) {
	dir := t.TempDir()
	machine, group := filepath.Join(dir, "machine"), filepath.Join(dir, "group")
	stalled := func(millis int) string {
		return fmt.Sprintf("some avg10=99.00 avg60=90.00 avg300=90.00 total=%d\nfull avg10=80.00 avg60=0.00 avg300=0.00 total=0\n", 7e9+1000*int64(millis))
	}
	g, now := gauge{files: []string{machine, group, filepath.Join(dir, "missing")}}, time.Now()
	for i, step := range []struct { // a second apart
		machine, group string
		want           float64
	}{
		{stalled(0), stalled(0), 0},
		{stalled(100), stalled(0), 0},
		{stalled(450), stalled(100), 0.5},
		{stalled(500), stalled(1000), 1},
		{stalled(600), "none\n", 0},
		{"", "none\n", 1},
	} {
		for file, text := range map[string]string{machine: step.machine, group: step.group} {
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := g.at(now.Add(time.Duration(i) * time.Second)); math.Abs(got-step.want) > 1e-9 {
			t.Errorf("step %d: %v, want %v", i, got, step.want)
		}
	}
	if got := Busy(); got < 0 || got > 1 {
		t.Errorf("this machine: %v", got)
	}
}
