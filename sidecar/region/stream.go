package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
)

// slotBusyMax bounds how long a new stream waits for the previous stream's walsender.
const slotBusyMax = 10 * time.Second

// runCapture runs one stream after the other, until ctx ends or a stream fails. The end of its session alone is no failure.
func (c *connection) runCapture(ctx context.Context) error {
	// Commits that the server sends again are recognised by the chosen entries.
	known, _ := c.main.Group().Chosen()
	if err := c.mu.Await(ctx, func() bool { return c.main.Learned() >= known }); err != nil {
		return nil
	}
	c.mu.Update(func() { c.ledger.Vetting.Needed = true })
	var busy time.Time // since when another walsender has held the slot
	for {
		streamCtx, stop := context.WithCancel(ctx)
		streams, err := c.openStreams(streamCtx, capture.Config{
			Publication: catalog.DefaultPublication, ApplicationName: c.cfg.Postgres.ApplicationName, FragmentBytesMax: int(c.cfg.Capture.FragmentBytesMax),
			Unawaited: c.region.noteUnawaited, AppliedApart: c.remoteApply, Counter: c.shards.Counter,
			OneLog: c.shards.OneLog, Torn: c.region.torn, AddsKeys: c.shards.AddsKeys, HeldUp: c.region.noteHoldup,
			Working: func() bool { return time.Since(time.Unix(0, c.sending.Load())) < sendingSeen },
		})
		if (pgserver.IsCode(err, "55006") || pgsession.Lost(err)) && (busy.IsZero() || time.Since(busy) < slotBusyMax) {
			stop()
			// The previous stream's walsender is still decoding, and has not noticed
			// that the stream ended. Or the new walsender was terminated at once.
			if busy.IsZero() {
				busy = time.Now()
			}
			select {
			case <-time.After(50 * time.Millisecond):
				continue
			case <-ctx.Done():
				return nil
			}
		}
		if err != nil {
			stop()
			return endOf(ctx, fmt.Errorf("capture: %w", err))
		}
		busy = time.Time{}
		c.region.startOver(streams.Standby(), time.UnixMicro(c.mark.Run))
		var again bool // whether the streams were ended on request
		var asking sync.WaitGroup
		asking.Go(func() {
			defer stop()
			again = c.mu.Await(streamCtx, c.shards.MustStartOver) == nil
		})
		reopens, err := streams.Run()
		stop()
		asking.Wait()
		if ctx.Err() != nil {
			return nil
		}
		if !again && !reopens && !c.outlastsLoss(ctx, err) {
			if err == nil {
				err = errors.New("the stream ended")
			}
			return c.uncaptured(ctx, fmt.Errorf("capture: %w", err))
		}
		if err := c.mu.Await(ctx, c.shards.NoProposalsInFlight); err != nil {
			return nil
		}
	}
}

// lostStreamWithin bounds the wait for the outcome of what a lost stream has proposed. The replication slot has no user meanwhile.
const lostStreamWithin = 5 * time.Second

// outlastsLoss reports whether err is the loss of a stream's session, and a new stream can follow in this connection. A
// new stream forgets the commits that are not decided until the server sends them again. Only a shard that takes
// writes can bear that, because the others may be about to conclude that they have no such commit. Intact needs
// everything from the beginning of the connection in one stream.
func (c *connection) outlastsLoss(ctx context.Context, err error) bool {
	if !pgsession.Lost(err) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, lostStreamWithin)
	defer cancel()
	var bears bool
	if c.mu.Await(ctx, func() bool {
		bears = !c.ledger.Looking && !slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return s.Unresolved() > 0 && !s.Writable() })
		return c.shards.NoProposalsInFlight()
	}) != nil || !bears {
		return false
	}
	c.log.Warn("PostgreSQL ended the stream of commits, opening another", "err", err)
	return true
}

// openStreams opens those of all databases, also while a shard that is not settled keeps these closed.
func (c *connection) openStreams(ctx context.Context, cfg capture.Config) (streams *database.Streams, err error) {
	c.region.accessMu.Lock()
	defer c.region.accessMu.Unlock()
	shut := c.staysClosed()
	if shut {
		if _, err := c.server.OpenForSession(ctx); err != nil {
			return nil, err
		}
	}
	streams, err = c.databases.OpenStreams(ctx, c.region, c.region, cfg)
	if shut {
		err = cmp.Or(err, c.server.RefuseConnections(ctx))
	}
	if err != nil && streams != nil {
		streams.Close()
	}
	return streams, err
}

// Intact reports whether the server still has every effective commit of this
// incarnation. If not, it was restored or rolled back, and the database is marked for re-seeding. A
// rollback also resets the replication slot's position, which was read before the
// stream began: the server must have sent every effective commit after it again. This
// is checked once per session, when all WAL that existed at its start has been
// captured; later commits come from that WAL anyway. The caller holds mu.
func (c *connection) Intact() bool {
	if !c.ledger.Looking {
		return true
	}
	if c.flushed < c.redelivered || slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return !s.Account().Own.AllResent(c.resumptions, c.ledger.Seen) }) {
		c.region.markForReseed(fmt.Sprintf("the server's WAL (up to %s when the sidecar connected) lacks effective commits of this database, the last of which ends at %s: it was restored or replaced", c.flushed, c.main.Account().Effective))
		return false
	}
	c.ledger.Looking, c.ledger.Seen = false, nil
	return true
}
