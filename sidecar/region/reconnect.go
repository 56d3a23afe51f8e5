package region

import (
	"context"
	"slices"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
)

// What a leader does when its connection to PostgreSQL ends depends on the answer to
// its next login:
//
//   - The server accepts connections: the leader starts a new connection in the same
//     term, and clients that wait in COMMIT keep waiting.
//   - The server is shutting down. The leader still proposes its last commits; then
//     another region leads.
//   - The server crashed, or is gone. Another region leads at once, if there is one with
//     a vote and a database.
const (
	// A server that is shutting down and has committed nothing for quietFor is taken to
	// be done. lastCommitsWithin bounds the wait for that.
	quietFor          = 50 * time.Millisecond
	lastCommitsWithin = 2 * time.Second
)

// followerAsksWithin bounds a follower's question whether its server is shutting down.
const followerAsksWithin = time.Second

// adminShutdown is the SQLSTATE with which a server ends its sessions.
const adminShutdown = "57P01"

// captureToTheEnd runs capture as long as the rest of the session, and longer while a
// leader's server is shutting down. Any server that is shutting down keeps the stream's
// connection, by which its last sessions are released.
func (c *connection) captureToTheEnd(ctx, together context.Context) error {
	lasting, stop := context.WithCancel(ctx)
	defer stop()
	var last sync.WaitGroup
	var kept *capture.Stream
	last.Go(func() {
		select {
		case <-lasting.Done():
		case <-together.Done():
			if c.shutsDown(lasting, context.Cause(together)) {
				c.lastCommits(lasting)
				kept = c.keepStream()
			}
			stop()
		}
	})
	err := c.runCapture(lasting)
	stop()
	last.Wait()
	if kept != nil {
		go func() { // Leadership must not wait for it.
			c.log.Debug("the last connection to a server that was shutting down has ended", "err", c.server.AssistShutdown(ctx, kept.LeftOver))
		}()
	}
	return err
}

// keepStream returns the running stream, whose connection then outlasts it; nil if there is none.
func (c *connection) keepStream() *capture.Stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.region.stream != nil {
		c.region.stream.KeepConnection()
	}
	return c.region.stream
}

// takesWrites reports whether any shard does. The caller holds mu.
func (c *connection) takesWrites() bool {
	return slices.ContainsFunc(c.shards.Running(), (*shard.Shard).Writable)
}

// shutsDown asks the server whether it is shutting down. why ended the rest of the session.
func (c *connection) shutsDown(ctx context.Context, why error) bool {
	c.mu.Lock()
	led := c.takesWrites()
	c.mu.Unlock()
	if !led && !pgserver.IsCode(why, adminShutdown) { // The region stays electable meanwhile, although its server may hang.
		ctx, cancel := context.WithTimeout(ctx, followerAsksWithin)
		defer cancel()
		return pgserver.IsCode(c.server.Knock(ctx), pgsession.CodeCannotConnectNow)
	}
	err := c.server.Knock(ctx)
	if err != nil && ctx.Err() == nil && !pgserver.IsCode(err, pgsession.CodeCannotConnectNow) {
		// The server may be hanging. Give up leadership now instead of waiting until
		// all connections to it have ended.
		c.shards.GiveWay(why)
	}
	return pgserver.IsCode(err, pgsession.CodeCannotConnectNow)
}

// lastCommits returns when a leader's server that is shutting down has made its last
// commit, and all its commits are effective. Their clients are gone, but nothing has to
// be undone when the server is back.
func (c *connection) lastCommits(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lastCommitsWithin)
	defer cancel()
	tick := time.NewTicker(quietFor / 5)
	defer tick.Stop()
	for begun := time.Now(); ; {
		select {
		case <-ctx.Done(): // at once after a crash, because capture has ended too
			return
		case now := <-tick.C:
			c.mu.Lock()
			quiet := now.Sub(begun) > quietFor && now.Sub(c.ledger.LastCommit) > quietFor &&
				!slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return s.Unresolved() > 0 })
			led := c.takesWrites()
			c.mu.Unlock()
			if quiet || !led {
				return
			}
		}
	}
}

// comeBack is called when a connection has ended with err, and reports whether the next one
// should begin at once. If not, a leader has given up leadership, unless no other region can
// take it.
func (r *Region) comeBack(ctx context.Context, db *pgserver.Server, err error) bool {
	r.mu.Lock()
	led := r.database.led
	r.database.led = false
	r.mu.Unlock()
	leads := slices.ContainsFunc(r.shards.All(), func(s *shard.Shard) bool { return s.Group().Status().Role == paxosgroup.Leader })
	// A server that accepts connections but does not work loses the leadership all the same: either the next
	// connection takes no writes, or the proofs fail.
	if led && leads && db.Knock(ctx) == nil {
		return true
	}
	r.shards.GiveWay(err)
	return false
}
