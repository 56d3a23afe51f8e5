package link

import (
	"time"

	"golang.org/x/sys/unix"
)

// After a bad spell, BBR raises its rate by only a quarter in eight round trips. Between continents it then takes more than ten
// seconds to get from 1 Mbit/s back to 10, while a follower falls further behind. A restart doubles the rate in each round trip.

const (
	// carriedOver is the time over which a rate is measured. A shorter one would take a burst of acknowledgements for a rate.
	carriedOver = 2 * time.Second
	// rememberedFor is how long the highest rate counts.
	rememberedFor = 30 * time.Second
	// firstRetry is the pause after the first restart. It doubles, because each restart on a link that is still narrow loses packets.
	firstRetry = time.Second
)

// fall notices that bytes wait while the kernel sends at less than half the rate that the connection has lately carried.
type fall struct {
	measured time.Time
	acked    uint64 // at that time

	highest   float64 // bytes per second
	highestAt time.Time

	retryAt    time.Time
	retryAfter time.Duration // 0: no restart since the connection has last kept up
}

// isDue takes a look at the connection, and reports whether to restart BBR now.
func (f *fall) isDue(now time.Time, info *unix.TCPInfo) bool {
	if took := now.Sub(f.measured); took >= carriedOver {
		rate := float64(info.Bytes_acked-f.acked) / took.Seconds()
		if rate >= f.highest || now.Sub(f.highestAt) > rememberedFor {
			f.highest, f.highestAt = rate, now
		}
		f.measured, f.acked = now, info.Bytes_acked
	}
	if info.Notsent_bytes == 0 {
		if now.After(f.retryAt) {
			f.retryAfter = 0
		}
		return false
	}
	if float64(info.Pacing_rate) >= f.highest/2 || info.Ca_state != withoutLoss || now.Before(f.retryAt) {
		return false
	}
	f.retryAfter = max(firstRetry, 2*f.retryAfter)
	f.retryAt = now.Add(f.retryAfter)
	return true
}
