package capture

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync/atomic"

	"quorate/replication/entry"
)

// With Config.Pieces the server sends a large transaction while it runs, in blocks between which others commit.
// This file follows those blocks. The messages in them go the same way as those of any transaction.

// Pieces receives transactions that are still running. Its methods are called as those of the Handler are.
type Pieces interface {
	// Piece proposes an entry.TypePiece of a transaction whose first change is in a schema, and returns the number
	// of its entry in the term. It returns 0 if the transaction cannot be sent, or not in the log and the term of
	// its earlier pieces.
	Piece(ctx context.Context, schema string, p entry.Payload) (number uint64, err error)
	// Continues reports whether the commit that Handler.Begin has just accepted goes into the log and the term
	// of an attempt's pieces.
	Continues(attempt uint64) bool
	// GiveUp receives the entry.TypeGivenUp of an attempt.
	GiveUp(ctx context.Context, p entry.Payload) error
}

// piecesPerFragment is how many pieces make the largest fragment. Small pieces let other commits pass often.
const piecesPerFragment = 4

// blocks is the decoder's part for running transactions.
type blocks struct {
	pieces    Pieces // nil: the server sends none
	inspector Inspector
	running   map[uint32]*running
	current   *running       // whose block is being received
	at        entry.LSN      // the position of the present message: for a row, where its record begins
	whole     *entry.Builder // of the transactions that arrive at their commit

	large  largeSet
	within atomic.Bool   // current is not nil
	begun  chan struct{} // capacity 1; see Stream.Blocks
}

// forget removes a transaction of which no further block is expected.
func (b *blocks) forget(r *running) {
	delete(b.running, r.xid)
	if r.large {
		b.large.remove(r.tx.begin.Xid)
	}
}

// running is a transaction of which blocks have arrived.
type running struct {
	xid       uint32
	tx        transaction // between its blocks
	builder   *entry.Builder
	relations []uint32 // for holdups
	steps     steps
	lastRow   entry.LSN   // where the record of the last one begins
	guessed   entry.Place // behind the last guess of the present block; zero: it has none
	weight    int         // what its changes have taken of the server's memory, until it is large
	large     bool        // see Stream.Large
	cut       cutShort
	// rolledBack is a subtransaction that has ended although the server may send more of its rows; 0: none is known.
	rolledBack uint64

	attempt   uint64            // of its pieces; 0: it has none
	count     uint32            // of these
	changes   uint32            // that were in the body at the last one
	sent      []entry.Reference // what still counts of them
	sentBytes uint64
}

// complete reports whether the log has all that was taken from the builder.
func (r *running) complete() bool { return r.sentBytes == r.builder.Taken() }

func (d *decoder) onBlockStart(ctx context.Context, m []byte) error {
	if d.tx.open || d.blocks.pieces == nil {
		return errors.New("block within a transaction, or without being asked for")
	}
	if len(m) != 6 {
		return errShort
	}
	xid := binary.BigEndian.Uint32(m[1:])
	r := d.blocks.running[xid]
	if r == nil {
		r = &running{xid: xid, tx: transaction{open: true, begin: Begin{Xid: d.xids.extend(xid)}}, builder: d.builder.Branch()}
		d.blocks.running[xid] = r
	}
	if err := d.examineBlockStart(ctx, r, d.blocks.at); err != nil {
		return err
	}
	if err := d.takeBackUnreported(ctx, r); err != nil {
		return err
	}
	d.enter(r)
	d.blocks.current = r
	d.blocks.within.Store(true)
	select {
	case d.blocks.begun <- struct{}{}:
	default:
	}
	return nil
}

// enter makes r the transaction being received.
func (d *decoder) enter(r *running) {
	d.tx, d.builder, d.holdups.relations = r.tx, r.builder, r.relations
}

func (d *decoder) leave() {
	d.tx, d.builder, d.holdups.relations = transaction{}, d.blocks.whole, nil
}

func (d *decoder) onBlockStop(ctx context.Context) error {
	r := d.blocks.current
	if r == nil {
		return errors.New("end of a block that has not begun")
	}
	if err := d.sendGuess(ctx, r); err != nil {
		return err
	}
	r.tx, r.relations = d.tx, d.holdups.relations
	d.leave()
	d.blocks.current = nil
	d.blocks.within.Store(false)
	if lane, merged := d.handler.(*Lane); merged { // the server has sent all commits before the block's rows
		if err := lane.reach(ctx, r.lastRow); err != nil {
			return err
		}
	}
	if err := d.examineBlockEnd(ctx, r, d.blocks.at); err != nil {
		return err
	}
	if len(r.steps.all) == 0 && !r.tx.replayed && !r.cut.inDoubt() {
		d.blocks.forget(r) // the server may never report the end of one in another database
	}
	if r.steps.unknown > messagesPerLookup {
		return d.attribute(ctx, r, r.steps.unknown-1) // the last message may be the last record
	}
	return nil
}

// inBlock processes a message that begins with a transaction's id, as most do within a block.
func (d *decoder) inBlock(ctx context.Context, m []byte) error {
	if len(m) < 6 {
		return errShort
	}
	r, writer := d.blocks.current, binary.BigEndian.Uint32(m[1:])
	m[4] = m[0]
	m = m[4:]
	d.weigh(r, len(m))
	switch {
	case d.tx.replayed || m[0] == 'R' || m[0] == 'Y':
		return d.dispatch(ctx, m)
	case m[0] != 'M':
		r.lastRow, r.cut.lastWriter = d.blocks.at, writer
		xid := d.xids.extend(writer)
		if xid == r.rolledBack {
			return nil
		}
		if !r.steps.continues(xid) {
			if err := r.addStep(step{xid: xid, before: d.builder.Place()}, d.tx); err != nil {
				return err
			}
		}
		return d.dispatch(ctx, m)
	}
	// A logical message comes with the id of the whole transaction, even if a subtransaction wrote it.
	lm, err := entry.ParseMessage(m)
	if err != nil {
		return err
	}
	r.cut.lastMessage = lm.LSN
	before, state := d.builder.Place(), d.tx
	if err := d.dispatch(ctx, m); err != nil || d.tx == state && d.builder.Place() == before {
		return err
	}
	// A message and the next row have the same position. If they are of two subtransactions, the beginning of a block
	// can make the server send the row first. That row may need the schema change in the message, or be rolled back without it.
	if lm.LSN <= r.lastRow {
		return r.atCommit(ReasonMessage, "the server has sent a row before the message that precedes it")
	}
	if string(lm.Prefix) == entry.GuessPrefix {
		r.guessed = d.builder.Place()
	}
	return r.addStep(step{message: lm.LSN, before: before}, state)
}

func (r *running) addStep(next step, state transaction) error {
	if len(r.steps.all) >= stepsMax {
		return r.atCommit(ReasonSubtransactions, "it has more than %d subtransactions", stepsMax/2)
	}
	r.steps.add(next, state)
	return nil
}

// sendPieces is split for a running transaction. One that fits into an entry gets no pieces. The end of the body
// stays behind, so that most rollbacks to a savepoint take back nothing of a piece.
func (d *decoder) sendPieces(ctx context.Context, r *running) error {
	size := max(1, d.fragmentBytesMax/piecesPerFragment)
	for n := len(r.builder.Body()); n > d.fragmentBytesMax || n >= 2*size && r.builder.Taken() > 0; n -= size {
		if err := d.takePiece(ctx, r, size, false); err != nil {
			return err
		}
	}
	return nil
}

// sendGuess sends the whole body at the end of a block, if it ends with the guess of a command that is still running.
func (d *decoder) sendGuess(ctx context.Context, r *running) error {
	guessed := r.guessed
	r.guessed = entry.Place{}
	if guessed == (entry.Place{}) || guessed != r.builder.Place() {
		return nil
	}
	size := max(1, d.fragmentBytesMax/piecesPerFragment)
	for n := len(r.builder.Body()); n > 0; n -= size {
		if err := d.takePiece(ctx, r, min(n, size), n <= size); err != nil {
			return err
		}
	}
	return nil
}

// takePiece takes the beginning of the body, and sends it if the log has all that precedes it.
func (d *decoder) takePiece(ctx context.Context, r *running, size int, guess bool) error {
	if r.complete() && d.tx.disposition == Propose {
		if err := d.sendPiece(ctx, r, r.builder.Body()[:size], guess); err != nil {
			return err
		}
	}
	r.builder.Take(size)
	return nil
}

func (d *decoder) sendPiece(ctx context.Context, r *running, body []byte, guess bool) error {
	attempt, changes := r.attempt, r.builder.Changes()
	if attempt == 0 {
		attempt = d.attempts.Add(1)
	}
	number, err := d.blocks.pieces.Piece(ctx, d.tx.begin.Schema, entry.Payload{
		Type:     entry.TypePiece,
		Header:   entry.Header{Xid: d.tx.begin.Xid, Changes: changes - min(changes, r.changes)},
		Attempt:  attempt,
		Fragment: r.count + 1,
		Offset:   r.sentBytes,
		Body:     body,
		Guess:    guess,
	})
	if err != nil {
		return err
	}
	if number == 0 {
		return d.giveUp(ctx, r)
	}
	r.attempt, r.count, r.changes = attempt, r.count+1, changes
	if len(body) > 0 {
		r.sent, r.sentBytes = append(r.sent, entry.Reference{Number: number, Bytes: uint32(len(body))}), r.sentBytes+uint64(len(body))
	}
	return nil
}

// giveUp ends the attempt of a transaction, if it has one.
func (d *decoder) giveUp(ctx context.Context, r *running) error {
	attempt := r.attempt
	r.attempt, r.count, r.sent, r.sentBytes = 0, 0, nil, 0
	if attempt == 0 {
		return nil
	}
	return d.blocks.pieces.GiveUp(ctx, entry.Payload{Type: entry.TypeGivenUp, Header: entry.Header{Xid: r.tx.begin.Xid}, Attempt: attempt})
}

func (d *decoder) onRunningCommit(ctx context.Context, m []byte) error {
	if d.tx.open || len(m) != 30 {
		return errShort
	}
	xid := binary.BigEndian.Uint32(m[1:])
	r := d.blocks.running[xid]
	if r == nil {
		r = &running{xid: xid, tx: transaction{open: true}, builder: d.builder.Branch()}
	}
	d.blocks.forget(r)
	at := entry.LSN(binary.BigEndian.Uint64(m[6:]))
	if err := d.confirmContent(ctx, r, at); err != nil {
		return err
	}
	r.tx.begin.CommitLSN, r.tx.begin.CommitTime = at, wireTime(m[22:])
	d.enter(r)
	defer d.leave()
	if d.tx.disposition != 0 {
		d.begin()
		if d.tx.torn {
			d.tx.disposition = Digest
			d.torn(d.tx.begin, d.tx.tornBy)
		}
	}
	d.decide()
	var err error
	if d.tx.disposition == Propose {
		err = d.referToPieces(ctx, r)
	} else {
		err = d.giveUp(ctx, r)
	}
	if err != nil {
		return err
	}
	return d.commit(ctx, entry.LSN(binary.BigEndian.Uint64(m[14:])))
}

// confirmContent compares what the blocks have brought with the commit record at a position. Without that, a transaction
// could get into the log with other content than it has committed.
func (d *decoder) confirmContent(ctx context.Context, r *running, at entry.LSN) error {
	if r.tx.disposition == 0 && !r.tx.settings && r.tx.mark == nil && len(r.cut.missed) == 0 {
		return nil // it makes no entry
	}
	commit, err := d.blocks.inspector.Commit(ctx, at, r.xid)
	if err != nil {
		return r.atCommit(ReasonLookup, "read its commit record: %w", err)
	}
	if commit.Replayed { // a block names the origin only if the transaction's first change was a row
		r.tx = transaction{open: true, begin: r.tx.begin, replayed: true, addsKeys: r.tx.addsKeys}
		return nil
	}
	defer func() { r.tx.hasOrigin = commit.HasOrigin }() // after takeBack, which restores r.tx
	includes := func(xid uint32) bool {
		_, found := slices.BinarySearch(commit.Subtransactions, xid)
		return found || xid == r.xid
	}
	if slices.ContainsFunc(r.cut.missed, includes) {
		return r.atCommit(ReasonMessage, "the server has discarded a message that precedes a subtransaction which was rolled back")
	}
	if err := d.attribute(ctx, r, r.steps.unknown); err != nil {
		return err
	}
	if err := d.takeBack(ctx, r, r.steps.trailing(func(xid uint64) bool { return !includes(uint32(xid)) })); err != nil {
		return err
	}
	if slices.ContainsFunc(r.steps.all, func(s step) bool { return !includes(uint32(s.xid)) }) {
		return r.atCommit(ReasonRollback, "the server has sent the changes of a subtransaction, and not its rollback")
	}
	return nil
}

// referToPieces passes on one fragment for each piece that counts.
func (d *decoder) referToPieces(ctx context.Context, r *running) error {
	if !r.complete() || r.attempt != 0 && !d.blocks.pieces.Continues(r.attempt) {
		return r.atCommit(ReasonPieces, "the present term of its log lacks some of its pieces")
	}
	d.tx.attempt = r.attempt
	for _, piece := range r.sent {
		d.tx.fragments++
		err := d.handler.Entry(ctx, entry.Payload{
			Type: entry.TypeFragment, Header: entry.Header{Xid: d.tx.begin.Xid}, Attempt: r.attempt, Fragment: d.tx.fragments, Reference: piece,
		})
		if err != nil {
			return err
		}
	}
	return nil
}
