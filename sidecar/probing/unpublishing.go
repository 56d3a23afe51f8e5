package probing

import (
	"context"
	"time"

	"quorate/replication/internals"
)

// The pauses between attempts of ProveUnpublishing, which one long transaction can defeat for hours.
const (
	unpublishingPause    = time.Second
	unpublishingPauseMax = 5 * time.Minute
)

// ProveUnpublishing reports whether replay may keep its large batches out of the publication, on the
// server that started at this time. It tries until it has a verdict or ctx ends. The sidecar must
// confirm commits meanwhile: see internals.TryUnpublishing.
func (p *Prober) ProveUnpublishing(ctx context.Context, start time.Time) bool {
	p.mu.Lock()
	known := p.unpublishing
	p.mu.Unlock()
	if known.start.Equal(start) {
		return known.holds
	}
	for pause := unpublishingPause; ; pause = min(2*pause, unpublishingPauseMax) {
		holds, err := internals.TryUnpublishing(ctx, connectTo(p.db))
		if err == nil {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.unpublishing = verdict{start, holds}
			return holds
		}
		if ctx.Err() == nil && pause == unpublishingPauseMax {
			p.log.Info("replay publishes its large batches until a probe of the server can be tried, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(pause):
		}
	}
}

// verdict is the result of one probe on the server that started at a time.
type verdict struct {
	start time.Time
	holds bool
}
