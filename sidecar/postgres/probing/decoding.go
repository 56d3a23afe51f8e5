package probing

import (
	"context"
	"time"

	"quorate/replication/internals"
)

// The pauses between attempts of ProveDecoding, which one long transaction can defeat for hours.
const (
	decodingPause    = time.Second
	decodingPauseMax = 5 * time.Minute
)

// ProveDecoding runs the probes of logical decoding on the server that started at this time, and adds
// their failures to the report. It tries until it has a verdict or ctx ends. The sidecar must confirm
// commits meanwhile: see internals.TryDecoding.
func (p *Prober) ProveDecoding(ctx context.Context, start time.Time) internals.Decoding {
	p.mu.Lock()
	known, same := p.decoding, p.decodingOn.Equal(start)
	p.mu.Unlock()
	if same {
		return known
	}
	for pause := decodingPause; ; pause = min(2*pause, decodingPauseMax) {
		found, err := internals.TryDecoding(ctx, connectTo(p.db))
		if err == nil {
			for _, f := range found.Report {
				p.Add(f)
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			p.decoding, p.decodingOn = found, start
			return found
		}
		if ctx.Err() == nil && pause == decodingPauseMax {
			p.log.Info("replay publishes its large batches until a probe of the server can be tried, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return internals.Decoding{}
		case <-time.After(pause):
		}
	}
}
