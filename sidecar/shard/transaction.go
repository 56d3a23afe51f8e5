package shard

import (
	"errors"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shard/shardlog"
)

// transaction returns what replay has to do for an entry in this region; nil if nothing.
func (se *Session) transaction(d paxosgroup.Delivered) (*replay.Transaction, error) {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData || d.Entry.Incarnation == se.database.Incarnation() {
		return nil, nil
	}
	if se.set.stoppages.Skips(se.database.Incarnation(), se.shard.stops.StopKey(), d.Slot) {
		return nil, nil
	}
	tx, err := shardlog.ReplayTransaction(shardlog.SmallReads{Log: se.group}, d, entry.DatabaseOf(d.Entry.Payload))
	if tx == nil || tx.Payload.Type == entry.TypePlacement && !se.shard.IsMain() && !se.openedElsewhere(tx.Payload.Placement) {
		return nil, err
	}
	if fragments := tx.Fragments; fragments != nil {
		commit := tx.Payload
		tx.Fragments = func(yield func(body []byte) error) error {
			err := fragments(se.shard.countFragments(d.Slot, commit, yield))
			if _, lost := errors.AsType[*shardlog.TruncatedError](err); lost { // then only a newer image helps
				return &replay.ConflictError{Slot: uint64(d.Slot), Want: "the log to have all pieces of the transaction", Err: err}
			}
			return err
		}
	}
	return tx, nil
}
