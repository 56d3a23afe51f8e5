package shardlog

import (
	"errors"
	"fmt"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
)

// BodyOf returns the body of a fragment or a piece. That of a fragment may be in an earlier piece: if the log has
// lost that, the error is a *TruncatedError.
func BodyOf(log Log, d paxosgroup.Delivered, p entry.Payload) ([]byte, error) {
	ref := p.Reference
	if ref == (entry.Reference{}) {
		return p.Body, nil
	}
	// Each entry of a term has the next number, and few slots are no such entry. So the piece is at most as many
	// slots back as its number is lower, and the slots that are tried come closer to it.
	at := d
	for at.Entry.Number != ref.Number || !inTermOf(at, d) {
		back := paxosgroup.Slot(1)
		if inTermOf(at, d) {
			back = paxosgroup.Slot(at.Entry.Number - ref.Number)
		}
		if inTermOf(at, d) && at.Entry.Number < ref.Number || back >= at.Slot {
			return nil, fmt.Errorf("slot %d refers to entry %d of its term, which is not before it", d.Slot, ref.Number)
		}
		read, err := log.Read(at.Slot-back, 1)
		if errors.Is(err, runner.ErrCompacted) {
			err = &TruncatedError{Base: at.Slot - back}
		}
		if err != nil {
			return nil, fmt.Errorf("piece of slot %d: %w", d.Slot, err)
		}
		at = read[0]
	}
	piece, err := entry.Decode(at.Entry.Payload)
	if err != nil {
		return nil, fmt.Errorf("slot %d: %w", at.Slot, err)
	}
	if piece.Type != entry.TypePiece || piece.Attempt != p.Attempt || len(piece.Body) < int(ref.Bytes) {
		return nil, fmt.Errorf("slot %d refers to slot %d, which is no piece of that transaction with %d bytes", d.Slot, at.Slot, ref.Bytes)
	}
	return piece.Body[:ref.Bytes], nil
}

// inTermOf reports whether d is an effective entry with data in the term of another.
func inTermOf(d, other paxosgroup.Delivered) bool {
	return d.Verdict == paxosgroup.Effective && d.Entry.Kind == paxosgroup.KindData && d.Entry.Term == other.Entry.Term
}
