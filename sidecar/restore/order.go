package restore

import (
	"fmt"
	"maps"
	"slices"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shardlog"
)

// batchBytes is how much of all logs is read before it is applied. The pages of two batches should
// fit into the default shared_buffers: see prefetch.
const batchBytes = 2 << 20

// batch is transactions of one log that are applied together.
type batch struct {
	group paxosgroup.GroupID
	work  []replay.Transaction
	slots uint64 // passed in this log since the last batch
}

// order yields what lies between a database's slots and the plan's cut. The logs advance side by
// side, so that each object of the archive is read once; at a placement, the log that it continues
// comes first.
func (p *Plan) order(from backup.Cut, yield func(batch) error) error {
	o := &orderer{plan: p, at: maps.Clone(from), pending: make(map[paxosgroup.GroupID]batch), busy: make(map[paxosgroup.GroupID]bool), yield: yield}
	for _, object := range p.history.objects {
		for _, piece := range object.Pieces {
			if err := o.advance(piece.Group, min(piece.Last, p.Cut[piece.Group])); err != nil {
				return err
			}
		}
	}
	if !o.at.Covers(p.Cut) {
		return fmt.Errorf("replay ends at %s instead of %s", p.Describe(o.at), p.Describe(p.Cut))
	}
	return o.flushAll()
}

type orderer struct {
	plan    *Plan
	at      backup.Cut
	pending map[paxosgroup.GroupID]batch
	bytes   int                         // read since everything was flushed
	busy    map[paxosgroup.GroupID]bool // logs that wait for another
	yield   func(batch) error
}

func (o *orderer) advance(group paxosgroup.GroupID, to paxosgroup.Slot) error {
	log := backup.GroupLog(func(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
		return o.plan.history.read(group, from, maxBytes)
	})
	for o.at[group] < to {
		if o.busy[group] {
			return fmt.Errorf("the log of shard %s waits for itself after slot %d", o.plan.Shards[group], o.at[group])
		}
		entries, err := log.Read(o.at[group]+1, readBytes)
		if err != nil {
			return err
		}
		if len(entries) == 0 {
			return fmt.Errorf("%w with slot %d of shard %s", errEnd, o.at[group], o.plan.Shards[group])
		}
		for _, d := range entries[:min(len(entries), int(to-o.at[group]))] {
			tx, err := shardlog.ReplayTransaction(log, d, entry.FirstDatabase)
			if err == nil {
				err = o.add(group, tx, len(d.Entry.Payload))
			}
			if err != nil {
				return err
			}
			o.at[group] = d.Slot
		}
	}
	return nil
}

// add takes the next slot of a log; tx is nil if it changes nothing.
func (o *orderer) add(group paxosgroup.GroupID, tx *replay.Transaction, bytes int) error {
	alone := tx != nil && shardlog.NeedsOwnBatch(tx)
	if alone {
		if err := o.flush(group); err != nil {
			return err
		}
	}
	// A restored database knows no shards, so a placement only orders the logs.
	if tx != nil && tx.Payload.Type == entry.TypePlacement {
		other := awaited(group, tx.Payload.Placement)
		o.busy[group] = true
		err := o.advance(other, paxosgroup.Slot(tx.Payload.Placement.After))
		o.busy[group] = false
		if err == nil {
			err = o.flush(other)
		}
		if err != nil {
			return err
		}
		tx = nil
	}
	b := o.pending[group]
	if b.slots++; tx != nil {
		b.work = append(b.work, *tx)
	}
	o.pending[group] = b
	if o.bytes += bytes; o.bytes >= batchBytes {
		return o.flushAll()
	}
	if alone {
		return o.flush(group)
	}
	return nil
}

func (o *orderer) flush(group paxosgroup.GroupID) error {
	b, some := o.pending[group]
	if !some {
		return nil
	}
	delete(o.pending, group)
	b.group = group
	return o.yield(b)
}

func (o *orderer) flushAll() error {
	o.bytes = 0
	for _, group := range slices.Sorted(maps.Keys(o.pending)) {
		if err := o.flush(group); err != nil {
			return err
		}
	}
	return nil
}
