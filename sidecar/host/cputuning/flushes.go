package cputuning

import "time"

const (
	// slowFlush is longer than a flush of a local disk takes, and shorter than one of a network disk.
	slowFlush = 400 * time.Microsecond
	// flushesJudged is how many flushes are counted for one decision.
	flushesJudged = 32
)

// flushes counts the log's flushes since the last decision. mu guards it.
var flushes struct {
	count, slow int
	areSlow     bool
}

// NoteFlush takes the time of one flush of the log.
//
// Go leaves a processor with a goroutine that is in a system call for up to two milliseconds. If it is the only one, all
// sessions of the gateway stand still during each flush. So the process has a second processor while nearly all flushes are
// slow. It gives that up when half of them are quick: a busy machine delays some flushes of a quick disk too.
func NoteFlush(took time.Duration) {
	mu.Lock()
	defer mu.Unlock()
	if took >= slowFlush {
		flushes.slow++
	}
	if flushes.count++; flushes.count < flushesJudged {
		return
	}
	flushes.areSlow = flushes.slow >= flushesJudged*15/16 || flushes.areSlow && flushes.slow > flushesJudged/2
	flushes.count, flushes.slow = 0, 0
	set()
}
