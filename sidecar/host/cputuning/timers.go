package cputuning

import (
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// timerSlack is by how many nanoseconds the kernel may let timers of this process be late.
const timerSlack = 1_000_000

const (
	preferred = -10 // as in deploy/systemd/quorate.service
	niceZero  = 20  // what the system call returns for it
)

// startedAgain is the environment variable by which CoarseTimers knows that it has done its
// work, even where the kernel forgets it.
const startedAgain = "QUORATE_STARTED_AGAIN"

// tuningVariable set to "off" leaves timer slack and priorities as the process was started with.
const tuningVariable = "QUORATE_SCHEDULER_TUNING"

func tuningOff() bool { return os.Getenv(tuningVariable) == "off" }

// CoarseTimers lets the timers of the process be late by up to a millisecond. A thread of
// Go's runtime looks after the others: for a few milliseconds after each time that the
// process had nothing to do, it sleeps for 20 µs at a time. In a process that passes on one
// small message after another that is always, and a fifth of the processor time it uses.
//
// That thread has the slack that the program was started with, so this
// starts the program again, as the same process. Call it first of all.
//
// prefer asks for more than a usual process's share of the processors, if it may and the
// administrator has not decided otherwise. What a sidecar has to do is short, many sessions
// wait for it, and a leader that gets no processor for a second loses its lease.
func CoarseTimers(prefer bool) {
	if _, ok := os.LookupEnv(startedAgain); ok || tuningOff() {
		_ = os.Unsetenv(startedAgain) // for the programs that are started from here
		return
	}
	program, err := os.Executable()
	if err != nil {
		return
	}
	runtime.LockOSThread() // a program takes over the slack of the thread that starts it
	defer runtime.UnlockOSThread()
	slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil || slack < timerSlack && unix.Prctl(unix.PR_SET_TIMERSLACK, timerSlack, 0, 0, 0) != nil {
		return
	}
	if usual, err := unix.Getpriority(unix.PRIO_PROCESS, 0); prefer && err == nil && usual == niceZero {
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, preferred) // needs a privilege
	}
	// If this fails, the process continues as it is: it only needs more CPU time.
	_ = syscall.Exec(program, os.Args, append(os.Environ(), startedAgain+"=1"))
}
