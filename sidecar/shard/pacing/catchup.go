package pacing

import (
	"fmt"
	"time"
)

// A batch shows what an entry costs if it has taken so long, and had so many entries. In a shorter one the
// costs of the batch itself prevail, and a few entries may be one long transaction.
const (
	slowBatch        = 250 * time.Millisecond
	slowBatchEntries = 4
)

// CatchUp estimates how long replay needs for the entries that wait. While writers are faster than replay, that is
// many times the age of the oldest one. The zero value has no estimate.
type CatchUp struct {
	last, before time.Duration // for each entry of the last two batches; 0: that batch was not slow
	begun        time.Time     // of the present batch
	running      uint64        // its entries; 0: not known
	interrupted  bool
}

// Begin records a batch that begins now. Without it, a batch is taken to begin when the last one ends.
func (c *CatchUp) Begin(now time.Time, entries uint64) { c.running, c.begun = entries, now }

// Applied records a batch that has ended now.
func (c *CatchUp) Applied(now time.Time, entries uint64, took time.Duration) {
	c.running = 0
	switch {
	case c.interrupted || took < slowBatch:
		*c = CatchUp{}
	case entries >= slowBatchEntries:
		c.last, c.before, c.begun = took/time.Duration(entries), c.last, now
	}
}

// Interrupt records that replay stands still, so that the time of the present batch says nothing about other entries.
func (c *CatchUp) Interrupt() { *c = CatchUp{interrupted: true} }

// Lag returns how far replay is behind: the time that the waiting entries need, and at least the age of the oldest.
// One slow batch may have had one slow transaction. So it counts only when the next one is slow too, and the cheaper of the two decides.
// While the next one runs, it counts with the time that it has taken so far.
func (c *CatchUp) Lag(now time.Time, waiting uint64, age time.Duration) time.Duration {
	each := min(c.last, c.before)
	if since := now.Sub(c.begun); c.before == 0 && since >= slowBatch {
		each = min(c.last, since/time.Duration(max(c.running, 1)))
	}
	if age < slowBatch { // replay has caught up since those batches
		return age
	}
	return max(age, each*time.Duration(waiting))
}

// Causes say on what replay has spent its time of late.
type Causes struct {
	Table     string  // on which it has spent most
	TablePart float64 // of all time
	DiskPart  float64 // the part of its long batches in which it has waited for pages
}

// Advice says that replay is behind, and why if that is known. fix is a command that shows more; "": no cause is known.
func Advice(lag time.Duration, c Causes) (text, fix string) {
	text = fmt.Sprintf("replay is %v behind", lag.Round(time.Second))
	switch {
	case c.DiskPart >= 0.5:
		return fmt.Sprintf("%s, and waits for reads from its disk for %.0f %% of its time", text, 100*min(c.DiskPart, 1)),
			"iostat -x 1   # look at r_await of the database's disk; this region needs more memory, or a faster disk"
	case c.TablePart >= 0.5:
		return fmt.Sprintf("%s, and table %s takes %.0f %% of its time", text, c.Table, 100*min(c.TablePart, 1)),
			`psql -c '\d+ ` + c.Table + `'   # look for slow functions in indexes or generated columns, and for many indexes; a table without a key needs a selective index`
	}
	return text, ""
}

// Delay returns by how much a leader delays commits at a lag: by half of what exceeds its limit. Writes are slowed and never
// stopped, so it is a second at most.
func Delay(lag, limit time.Duration) time.Duration { return min(max(lag-limit, 0)/2, time.Second) }
