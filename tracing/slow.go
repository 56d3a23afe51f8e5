package tracing

import (
	"time"

	"golang.org/x/time/rate"
)

// Slow is the wait from which a commit is traced although the sampler would drop it.
const Slow = 250 * time.Millisecond

// Slow commits are traced at this rate, in each of three classes: from Slow, from 4 × Slow, and from 16 × Slow.
// With a single limit, a steady flow of commits that are a little slow would crowd out one that is very slow.
const (
	slowPerSecond = 2
	slowBurst     = 10
	slowClasses   = 3
)

type slowLimits [slowClasses]*rate.Limiter

func newSlowLimits() (limits slowLimits) {
	for i := range limits {
		limits[i] = rate.NewLimiter(slowPerSecond, slowBurst)
	}
	return limits
}

// AdmitSlow reports whether a commit that is not sampled is to be traced for its wait. It is not if its
// client has decided against a trace, or if the sampler is one that drops all commits.
func (t *Tracer) AdmitSlow(c Commit, waited time.Duration, now time.Time) bool {
	if t == nil || waited < Slow || t.sampler.below == 0 || c.Client.TraceID != ([16]byte{}) && c.Client.Flags&flagSampled == 0 {
		return false
	}
	class := 0
	for bound := 4 * Slow; waited >= bound && class < slowClasses-1; bound *= 4 {
		class++
	}
	return t.slow[class].AllowN(now, 1)
}
