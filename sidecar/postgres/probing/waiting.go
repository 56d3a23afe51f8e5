package probing

import (
	"context"
	"time"

	"quorate/replication/internals"
)

// ProveWaitingCommit runs internals.TryWaitingCommit, unless that has a verdict for the server that
// started at this time. It reports whether the probe has failed just now. Without a verdict the next
// call tries again.
func (p *Prober) ProveWaitingCommit(ctx context.Context, start time.Time) (failed bool) {
	if p == nil {
		return false
	}
	p.mu.Lock()
	known := p.waitingOn.Equal(start)
	p.mu.Unlock()
	if known {
		return false
	}
	report, err := internals.TryWaitingCommit(ctx, connectTo(p.db))
	if err == nil && !report.Final() {
		err = report[0].Err
	}
	if err != nil {
		if ctx.Err() == nil {
			p.log.Warn("a probe of the PostgreSQL server could not be tried", "probe", internals.WaitingCommit, "err", err)
		}
		return false
	}
	for _, f := range report {
		p.Add(f)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waitingOn = start
	return len(report) > 0
}
