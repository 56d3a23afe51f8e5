package cputuning

import (
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// crowd is the number of other sessions from which on this process needs a larger share.
const crowd = 200

var share struct {
	mu    sync.Mutex
	large bool
}

// ShareWith gives this process a larger share of the processors beside many server processes,
// if it may, and the usual one beside few.
//
// Linux shares the processors between sessions first (sched_autogroup_enabled), where no
// control groups do it, and a priority counts only within one. Each process of PostgreSQL is a
// session of its own, so a thousand of them that begin to work at once leave a sidecar without
// a processor for seconds, and its region without the lease. Beside few sessions a larger share
// does harm: the sidecar then wakes up for each commit instead of for several.
func ShareWith(sessions int) {
	share.mu.Lock()
	defer share.mu.Unlock()
	large := sessions >= crowd || share.large && sessions >= crowd/2
	if large == share.large || tuningOff() {
		return
	}
	if session, err := unix.Getsid(0); err != nil || session != os.Getpid() {
		return // a shell's
	}
	nice := 0
	if large {
		nice = preferred
	}
	if os.WriteFile("/proc/self/autogroup", []byte(strconv.Itoa(nice)), 0) == nil { // else there are no such groups, or it may not
		share.large = large
	}
}
