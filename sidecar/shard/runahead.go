package shard

import (
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shard/shardlog"
)

// Replay applies the pieces of a transaction while that still runs on the leader, in a replay.Running. That only
// saves time: whatever goes wrong, the transaction is applied at its commit, as any other.

const (
	// aheadFromPiece is the piece at which replay begins to run ahead. A smaller transaction is not worth a session,
	// unless it has begun a long command.
	aheadFromPiece = 8
	// aheadBeginsMax is how often replay begins to run ahead for one transaction, except after rollbacks that widen runAhead.margin.
	aheadBeginsMax = 3
)

// runAhead is what replay knows of a transaction whose pieces it has read from the first one on.
type runAhead struct {
	pieces  []aheadPiece // the pieces that were not rolled back
	bytes   uint64       // the size of pieces
	running *replay.Running
	begins  int

	given      int    // how many of the pieces running has got
	givenBytes uint64 // the size of the given pieces
	// margin is how many bytes running stays behind, so that the next batch that fails takes back nothing of its work.
	// A rollback that is deeper doubles the margin, so that happens only a few times.
	margin uint64
}

type aheadPiece struct {
	slot paxosgroup.Slot
	entry.Reference
}

// workAhead takes an entry before replay does.
func (r *replayer) workAhead(ctx context.Context, s *step) error {
	switch {
	case s.Verdict != paxosgroup.Effective:
	case s.Entry.Kind == paxosgroup.KindOpening || s.tx != nil && s.tx.Payload.Type == entry.TypePlacement:
		// Behind these entries this region may take writes, which must not wait for such a session. The
		// transactions that commit before them are applied by now, because each has a batch of its own.
		clear(r.runs)
		r.session.replays.AbandonRunning("a new term or placement has begun")
		r.session.replays.AwaitRunning()
	case s.tx != nil && s.tx.Payload.Type == entry.TypeCommit:
		r.handOver(s)
	case s.running:
		p, err := entry.Decode(s.Entry.Payload)
		if err != nil {
			return fmt.Errorf("slot %d: %w", s.Slot, err)
		}
		return r.takePiece(ctx, s.Delivered, &p)
	}
	return nil
}

func (r *replayer) takePiece(ctx context.Context, d paxosgroup.Delivered, p *entry.Payload) error {
	if p.Type == entry.TypePiece && p.Fragment == 1 {
		r.runs[p.Attempt] = &runAhead{}
	}
	run := r.runs[p.Attempt]
	if run == nil {
		return nil
	}
	r.mu.Lock()
	learned, counts := r.shard.view.runs.Of(p.Attempt) // the log may already have its end
	r.mu.Unlock()
	if !counts {
		delete(r.runs, p.Attempt)
		run.running.Abandon("")
		return nil
	}
	if p.Offset < run.bytes {
		run.rollBack(p.Offset)
	}
	if len(p.Body) == 0 {
		return nil
	}
	piece := aheadPiece{d.Slot, entry.Reference{Number: d.Entry.Number, Bytes: uint32(len(p.Body))}}
	run.pieces, run.bytes = append(run.pieces, piece), run.bytes+uint64(piece.Bytes)
	begin := run.running.Ended()
	if begin {
		run.given, run.givenBytes = 0, 0
	}
	due := run.due(p.Guess)
	if len(due) == 0 {
		return nil
	}
	if begin && (len(run.pieces) < aheadFromPiece && !p.Guess || run.begins >= aheadBeginsMax || run.running.Failed() || learned.Commit != 0) {
		return nil
	}
	// The leader has written this piece after all earlier commits, and it may depend on any of them.
	if err := r.flush(ctx); err != nil {
		return err
	}
	if begin {
		if err := r.mu.Await(ctx, func() bool { return r.shard.role.settled && !r.shard.stops.halt.replaced }); err != nil {
			return err
		}
		// An image pauses replay and may wait for all transactions to end, so no transaction begins meanwhile.
		if err := r.shard.LockApplying(ctx); err != nil {
			return err
		}
		if session := r.session.replays.Of(p.Header.Database); session != nil && session.Applied() < uint64(d.Slot) {
			run.running = session.RunAhead(ctx, r.mayChangeSchemaAhead)
		} else {
			run.running = nil
		}
		r.shard.UnlockApplying()
		if run.running == nil {
			return nil
		}
		run.begins++
	}
	for _, piece := range due {
		run.running.Add(r.bodyAt(piece.slot, piece.Bytes))
		run.given, run.givenBytes = run.given+1, run.givenBytes+uint64(piece.Bytes)
	}
	// The leader learns from the applied slot how fast this database is.
	run.running.KeepPace(ctx)
	r.reached(d.Slot)
	return ctx.Err()
}

// due returns the pieces that running is to get next. The pieces before a guess do not wait for the margin.
func (run *runAhead) due(guess bool) []aheadPiece {
	next, end := run.pieces[run.given:], run.givenBytes
	for i, piece := range next {
		if end += uint64(piece.Bytes); !guess && end+run.margin > run.bytes {
			return next[:i]
		}
	}
	return next
}

// rollBack takes back what follows an offset.
func (run *runAhead) rollBack(offset uint64) {
	if depth := run.bytes - offset; offset < run.givenBytes && !run.running.Ended() {
		run.running.Abandon("it was rolled back to a savepoint")
		if depth > run.margin {
			run.begins--
		}
	}
	// The next batch that is rolled back may end a piece later.
	run.margin = max(run.margin, 2*(run.bytes-offset)+uint64(run.pieces[0].Bytes))
	for run.bytes > offset {
		last := &run.pieces[len(run.pieces)-1]
		cut := uint32(min(uint64(last.Bytes), run.bytes-offset))
		last.Bytes, run.bytes = last.Bytes-cut, run.bytes-uint64(cut)
		if last.Bytes == 0 {
			run.pieces = run.pieces[:len(run.pieces)-1]
		}
	}
}

func (r *replayer) mayChangeSchemaAhead() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.shard.set.schemaHolds == 0
}

// bodyAt returns a function that reads the body of a piece or a fragment, cut to bytesMax, when its turn has come.
func (r *replayer) bodyAt(slot paxosgroup.Slot, bytesMax uint32) replay.Body {
	log := r.shard.group
	return func() ([]byte, error) {
		read, err := log.Read(slot, 1)
		if err != nil {
			return nil, err
		}
		p, err := entry.Decode(read[0].Entry.Payload)
		if err != nil {
			return nil, err
		}
		body, err := shardlog.BodyOf(log, read[0], p)
		return body[:min(len(body), int(bytesMax))], err
	}
}

var errOtherPieces = errors.New("it has committed with other pieces")

// handOver gives a commit the session that has applied its pieces, if these pieces are exactly its first fragments.
func (r *replayer) handOver(s *step) {
	run := r.runs[s.tx.Payload.Attempt]
	delete(r.runs, s.tx.Payload.Attempt)
	if run == nil || run.running.Ended() {
		return
	}
	var rest []replay.Body
	applied := run.pieces[:run.given]
	err := shardlog.FragmentEntries(shardlog.SmallReads{Log: r.shard.group}, s.Delivered, s.tx.Payload, func(d paxosgroup.Delivered, p entry.Payload) error {
		switch {
		case len(applied) == 0:
			rest = append(rest, r.bodyAt(d.Slot, entry.BodyBytesMax))
		case p.Reference != applied[0].Reference:
			return errOtherPieces
		default:
			applied = applied[1:]
		}
		return nil
	})
	if err == nil && len(applied) > 0 {
		err = errOtherPieces
	}
	if err != nil {
		run.running.Abandon(err.Error())
		return
	}
	s.tx.Begun, s.tx.Rest = run.running, rest
	commit := &s.tx.Payload
	r.mu.Update(func() {
		r.shard.role.portion = portion{slot: s.Slot, begun: time.Now(), done: uint32(run.given), of: commit.Fragment, bytes: commit.Header.BodyBytes}
	})
}
