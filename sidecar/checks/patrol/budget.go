package patrol

import "time"

// The shares of one processor, which make 2 %. Each kind of work has its own, so that none starves another.
const (
	rowsShare     = 0.010
	schemaShare   = 0.007
	findingsShare = 0.003
)

// savedMax is how much work a budget can save up.
const savedMax = 2 * time.Second

// budget keeps one kind of work to a share of the time. Work may begin while there is credit, and a long piece of
// work is paid for by a long rest. A new budget is full.
type budget struct {
	share float64
	owed  time.Duration // work that the time until at has not paid for
	at    time.Time
}

func (b *budget) allows(now time.Time) bool {
	b.owed, b.at = max(b.owed-time.Duration(b.share*float64(now.Sub(b.at))), 0), now
	return b.owed < savedMax
}

func (b *budget) spend(work time.Duration) { b.owed += work }
