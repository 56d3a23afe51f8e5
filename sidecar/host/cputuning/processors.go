// Package cputuning sets how many processors the sidecar uses at a time: half of them,
// or all while there is a backlog to work off.
//
// The steps of a commit follow each other, so more processors gain it nothing. They
// spread its goroutines over threads that have to wake each other, which takes time and
// leaves less of the machine to PostgreSQL. Work on a backlog overlaps. While the log's
// flushes are slow there are at least two processors: see NoteFlush.
//
// If the environment variable GOMAXPROCS is set, its number holds throughout.
//
// The package also sets timer slack and priority, unless QUORATE_SCHEDULER_TUNING is off.
package cputuning

import (
	"os"
	"runtime"
	"sync"
)

var (
	mu      sync.Mutex
	all     int // 0: Share was not called, or has no say
	holders int // of All
)

// Share has the process use half of its processors.
func Share() {
	mu.Lock()
	defer mu.Unlock()
	if os.Getenv("GOMAXPROCS") != "" || all != 0 {
		return
	}
	all = runtime.GOMAXPROCS(0)
	set()
}

// All has the process use all of its processors until release is called. Calls of
// release after the first have no effect.
func All() (release func()) {
	count(1)
	return sync.OnceFunc(func() { count(-1) })
}

func count(n int) {
	mu.Lock()
	defer mu.Unlock()
	holders += n
	set()
}

// set pauses the process for a moment, if it changes something. The caller holds mu.
func set() {
	want := all
	if holders == 0 {
		want = (all + 1) / 2
	}
	if flushes.areSlow {
		want = max(want, 2)
	}
	if all != 0 && runtime.GOMAXPROCS(0) != want {
		runtime.GOMAXPROCS(want)
	}
}

// Process has this package's functions as methods, for the packages that must not import it.
type Process struct{}

// Busy calls the function Busy.
func (Process) Busy() float64 { return Busy() }

// UseAll calls All.
func (Process) UseAll() (release func()) { return All() }

// ShareWith calls the function ShareWith.
func (Process) ShareWith(sessions int) { ShareWith(sessions) }
