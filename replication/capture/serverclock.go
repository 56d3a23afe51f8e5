package capture

import "time"

// serverClock translates the server's times to the clock of this process, because the server may run on another
// machine. Each message of the stream says when it was sent. The least difference between that time and the
// message's arrival is taken for the difference between the clocks, and is wrong by the fastest delivery at most.
// Only the read loop uses it.
type serverClock struct {
	sent [8]byte // of the present message, in its wire form

	least, before time.Duration // of the present period and of the one before, so that a clock may be set
	period        time.Time     // beginning of the present one; zero: nothing was observed yet
}

// clockPeriod is long enough to include a message that was delivered at once.
const clockPeriod = time.Minute

// observe notes that the present message has arrived.
func (c *serverClock) observe(now time.Time) {
	behind := now.Sub(wireTime(c.sent[:]))
	switch {
	case c.period.IsZero():
		c.period, c.before, c.least = now, behind, behind
	case now.Sub(c.period) >= clockPeriod:
		c.period, c.before, c.least = now, c.least, behind
	default:
		c.least = min(c.least, behind)
	}
}

// local returns a time of the server by this process's clock.
func (c *serverClock) local(t time.Time) time.Time { return t.Add(min(c.least, c.before)) }

// timesOf returns the times of a commit whose first change has arrived with the present message.
func (c *serverClock) timesOf(commitTime, now time.Time) Times {
	c.observe(now)
	sent := c.local(wireTime(c.sent[:]))
	committed := c.local(commitTime)
	if committed.After(sent) { // the server's clock was set back in between
		committed = sent
	}
	return Times{Committed: committed, Sent: sent, Received: now}
}
