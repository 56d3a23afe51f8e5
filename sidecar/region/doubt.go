package region

import (
	"context"
	"slices"
	"time"

	"quorate/replication/entry"
	"quorate/sidecar/shard"
	"quorate/tick"
)

// A doubt (see package doubt) begins when a region that has led starts, loses its server or terminates a session
// that has written, and when the database is closed to clients. It ends when the commits from before the connection
// and those of the terminated sessions are confirmed, and the database is open again.

const (
	// doubtLook is how often a region in doubt looks whether the doubt is over, unless it is woken.
	doubtLook = 20 * time.Millisecond
	// ledLook is how often a region that has led looks whether it only follows.
	ledLook = tick.Idle
)

// NoteLeading implements shard.Connection.
func (c *connection) NoteLeading() error { return c.region.doubt.NoteLeading() }

// resolveDoubts ends each doubt as soon as it can, until ctx ends. The server may have crashed then.
func (c *connection) resolveDoubts(ctx context.Context) error {
	state := c.region.doubt
	defer func() {
		if state.HasLed() {
			state.Begin()
		}
	}()
	shown := c.flushed // the database may show commits up to here that are not effective
	for ctx.Err() == nil {
		changed := state.Changed()
		if state.Active() {
			state.Account(func(sessions []string) bool {
				end, err := c.server.PositionAfter(ctx, sessions)
				if err != nil {
					c.log.Debug("cannot tell when the commits of terminated sessions are effective, retrying", "err", err)
				}
				shown = max(shown, end)
				return end != 0
			})
			c.endDoubt(ctx, shown)
			continue
		}
		if err := c.keepLedMarker(); err != nil {
			c.log.Debug("cannot note whether this region has led, retrying", "err", err)
		}
		select {
		case <-changed:
		case <-tick.After(ledLook):
		case <-ctx.Done():
		}
	}
	return nil
}

// endDoubt ends the doubt if it is over within doubtLook, and otherwise takes that long. The commits up to shown must be confirmed.
func (c *connection) endDoubt(ctx context.Context, shown entry.LSN) {
	r := c.region
	over := func() bool {
		return r.stream != nil && r.stream.Confirmed() >= shown && !r.Blocked() && r.Divergence() == ""
	}
	look, cancel := context.WithTimeout(ctx, doubtLook)
	defer cancel()
	if c.mu.Await(look, over) != nil {
		return
	}
	c.mu.Lock()
	ended := ctx.Err() == nil && over() && r.doubt.End()
	c.mu.Unlock()
	if !ended {
		<-look.Done()
	}
}

// keepLedMarker makes doubt.State.HasLed say what the shards do. An earlier version may have opened a fence.
func (c *connection) keepLedMarker() error {
	some := func(is func(*shard.Shard) bool) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.ContainsFunc(c.shards.Running(), is)
	}
	if some((*shard.Shard).FenceOpen) {
		return c.NoteLeading()
	}
	return c.region.doubt.NoteFollowing(func() bool {
		return !some(func(s *shard.Shard) bool { return !s.Settled() || s.FenceOpen() || !s.Proposing().IsZero() })
	})
}

// discardDoubtful fails the sessions that may have seen commits of a divergent database.
func (c *connection) discardDoubtful() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.region.Divergence() != "" {
		c.region.doubt.Discard()
	}
}
