package cputuning

import (
	"runtime"
	"testing"
	"time"
)

func TestSlowFlushesGetASecondProcessor(t *testing.T) {
	for machine, want := range map[int]struct{ quick, slow int }{1: {1, 2}, 2: {1, 2}, 8: {4, 4}} {
		t.Setenv("GOMAXPROCS", "")
		before := runtime.GOMAXPROCS(machine)
		Share()
		for _, step := range []struct {
			name       string
			slow, want int // of 32 flushes; processors
		}{
			{"a quick disk", 0, want.quick},
			{"a quick disk of a busy machine", 24, want.quick},
			{"a slow disk", 32, want.slow},
			{"a slow disk with some quick flushes", 24, want.slow},
			{"a disk that is quick again", 8, want.quick},
		} {
			for i := range flushesJudged {
				took := 100 * time.Microsecond
				if i < step.slow {
					took = 1500 * time.Microsecond
				}
				NoteFlush(took)
			}
			if got := runtime.GOMAXPROCS(0); got != step.want {
				t.Errorf("%d cores, %s: %d processors, want %d", machine, step.name, got, step.want)
			}
		}
		all = 0
		runtime.GOMAXPROCS(before)
	}
}
