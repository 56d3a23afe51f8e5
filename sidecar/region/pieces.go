package region

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/internals"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/streaming"
)

// Piece implements capture.Pieces.
func (r *Region) Piece(ctx context.Context, schema string, p entry.Payload) (uint64, error) {
	r.mu.Lock()
	s := r.shards.Directory().LogOf(schema)
	r.mu.Unlock()
	return s.ProposePiece(ctx, p)
}

// Continues implements capture.Pieces.
func (r *Region) Continues(attempt uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.shards.OfGroup(r.ledger.Capturing.Of.Group).ConcludePieces(attempt) == r.ledger.Capturing.Term
}

// GiveUp implements capture.Pieces.
func (r *Region) GiveUp(ctx context.Context, p entry.Payload) error {
	var of *shard.Shard
	var term paxosgroup.Ballot
	r.mu.Lock()
	for _, s := range r.shards.Running() {
		if t := s.ConcludePieces(p.Attempt); !t.IsZero() && t == s.Proposing() {
			of, term = s, t
		}
	}
	r.mu.Unlock()
	if of == nil {
		return nil // the end of the term gives it up
	}
	return of.Gather(ctx, term, p, nil)
}

// orphansWithin bounds the wait for room in a log. The next round tries again.
const orphansWithin = 200 * time.Millisecond

// streamingConfig returns what package streaming needs for a database.
func (c *connection) streamingConfig(d *database.Database) streaming.Config {
	var meter shard.PieceMeter
	return streaming.Config{
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return d.Server.Connect(ctx, purpose.LargeTransactions) },
		ConnectToServer: func(ctx context.Context) (*pgx.Conn, error) {
			return c.server.ConnectToServer(ctx, purpose.LargeTransactions)
		},
		Slot: d.SlotName(), Brake: c.cfg.Capture.Brake != config.BrakeOff, Health: c.region.health, Log: d.Log,
		Streams:      c.cfg.Capture.Streaming && !c.probed.Failed(internals.WALSequences),
		DecodesAgain: func(reason capture.Reason) { c.region.metrics.decodedAgain.WithLabelValues(string(reason)).Inc() },
		Backlog:      func(now time.Time) streaming.Backlog { return streaming.Backlog(meter.Measure(c.shards, now)) },
		Braked:       c.region.noteBraked,
		Upkeep: func(ctx context.Context) {
			if !d.IsFirst() { // once is enough for all logs
				return
			}
			ctx, cancel := context.WithTimeout(ctx, orphansWithin)
			defer cancel()
			for _, s := range c.shards.All() {
				if err := s.GiveUpOrphans(ctx); err != nil {
					s.Logger().Debug("cannot give up pieces that no commit will refer to, retrying", "err", err)
				}
			}
		},
	}
}

// fitBrakes gives the tables the brake of large transactions, if the settings ask for that.
func (c *connection) fitBrakes(ctx context.Context, d *database.Database) error {
	streaming.FitBrakes(ctx, c.streamingConfig(d))
	return nil
}
