package restore

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shard/shardlog"
)

// batchBytes is how much of all logs is read before it is applied. The pages of a batch should
// fit into the default shared_buffers, because replay has them read ahead.
const batchBytes = 2 << 20

// lane is what one log has for one database.
type lane struct {
	database entry.Database
	group    paxosgroup.GroupID
}

// batch is transactions of one lane that are applied together.
type batch struct {
	lane
	work   []replay.Transaction
	create bool   // instead: the database is created at this point
	slots  uint64 // passed in the logs since the last batch
}

// receiver is a database that gets batches.
type receiver struct {
	Database
	from  backup.Cut // it needs nothing up to here
	roles bool       // it is a further one that needs the first database's roles
}

// rolesState names the messages with which a further database gets the first one's globals.State. They are in no log.
const rolesState = "roles of the first database"

// start returns the slots after which some receivers need the logs. Further databases are in main's log alone.
func (p *Plan) start(receivers []receiver) backup.Cut {
	at := backup.Cut{backup.MainGroup: p.Cut[backup.MainGroup]}
	for _, r := range receivers {
		at[backup.MainGroup] = min(at[backup.MainGroup], r.from[backup.MainGroup])
	}
	for group, last := range p.Cut {
		if group != backup.MainGroup {
			if at[group] = last; receivers[0].ID == entry.FirstDatabase {
				at[group] = receivers[0].from[group]
			}
		}
	}
	return at
}

// order yields what lies between the slots of some databases and the plan's cut. If the first database is among them, it
// must come first. The logs advance side by side, so that each object of the archive is read once; at a placement, the
// log that it continues comes first. Each further database has all that precedes a change of roles before that is applied.
func (p *Plan) order(receivers []receiver, yield func(batch) error) error {
	o := &orderer{plan: p, receivers: receivers, at: p.start(receivers), pending: make(map[lane]batch), busy: make(map[paxosgroup.GroupID]bool), yield: yield}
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
	plan      *Plan
	receivers []receiver
	at        backup.Cut
	pending   map[lane]batch
	bytes     int                         // read since everything was flushed
	slots     uint64                      // passed since the last batch
	busy      map[paxosgroup.GroupID]bool // logs that wait for another
	yield     func(batch) error
}

func (o *orderer) advance(group paxosgroup.GroupID, to paxosgroup.Slot) error {
	log := o.plan.history.group(group)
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
			if err := o.take(group, log, d); err != nil {
				return err
			}
			o.at[group] = d.Slot
		}
	}
	return nil
}

// take passes the next slot of a log to the databases that it concerns.
func (o *orderer) take(group paxosgroup.GroupID, log backup.GroupLog, d paxosgroup.Delivered) error {
	o.slots++
	_, changesRoles := slices.BinarySearch(o.plan.mentions.roles, d.Slot)
	if changesRoles = changesRoles && group == backup.MainGroup; changesRoles && len(o.receivers) > 1 {
		if err := o.flushWhere(func(l lane) bool { return l.database != entry.FirstDatabase }); err != nil {
			return err
		}
	}
	for _, r := range o.receivers {
		var tx *replay.Transaction
		var err error
		switch {
		case d.Slot <= r.from[group] || r.ID != entry.FirstDatabase && group != backup.MainGroup:
		case d.Slot == r.created:
			err = o.send(batch{lane: lane{r.ID, group}, create: true})
		case changesRoles && r.roles:
			tx, err = o.plan.rolesIn(d.Slot)
		case entry.DatabaseOf(d.Entry.Payload) == r.ID:
			tx, err = shardlog.ReplayTransaction(log, d, r.ID)
		}
		if err == nil && tx != nil {
			err = o.add(lane{r.ID, group}, tx)
		}
		if err != nil {
			return err
		}
	}
	if o.bytes += len(d.Entry.Payload); o.bytes >= batchBytes {
		return o.flushAll()
	}
	return nil
}

// rolesIn returns a transaction with the roles that the first database has sent in a slot; nil if it has sent none.
func (p *Plan) rolesIn(slot paxosgroup.Slot) (*replay.Transaction, error) {
	var body []byte
	err := p.messages(slot, entry.GlobalsPrefix, func(content []byte) error {
		body = entry.AppendMessage(body, entry.CommandPrefix+rolesState, content)
		return nil
	})
	if err != nil || body == nil {
		return nil, err
	}
	header := entry.Header{Checksum: entry.Checksum(0, body), BodyBytes: uint64(len(body))}
	return &replay.Transaction{Slot: uint64(slot), CommitTime: time.Now(), Payload: entry.Payload{Type: entry.TypeTransaction, Header: header, Body: body}}, nil
}

func (o *orderer) add(to lane, tx *replay.Transaction) error {
	alone := shardlog.NeedsOwnBatch(tx)
	if alone {
		if err := o.flush(to); err != nil {
			return err
		}
	}
	// A restored database knows no shards, so a placement only orders the logs.
	if tx.Payload.Type == entry.TypePlacement {
		other := awaited(to.group, tx.Payload.Placement)
		o.busy[to.group] = true
		err := o.advance(other, paxosgroup.Slot(tx.Payload.Placement.After))
		o.busy[to.group] = false
		if err != nil {
			return err
		}
		return o.flush(lane{to.database, other})
	}
	b := o.pending[to]
	b.lane, b.work = to, append(b.work, *tx)
	if o.pending[to] = b; alone {
		return o.flush(to)
	}
	return nil
}

func (o *orderer) send(b batch) error {
	b.slots, o.slots = o.slots, 0
	return o.yield(b)
}

func (o *orderer) flush(l lane) error {
	b, some := o.pending[l]
	if !some {
		return nil
	}
	delete(o.pending, l)
	return o.send(b)
}

func (o *orderer) flushWhere(due func(lane) bool) error {
	byNumbers := func(a, b lane) int { return cmp.Or(cmp.Compare(a.database, b.database), cmp.Compare(a.group, b.group)) }
	for _, l := range slices.SortedFunc(maps.Keys(o.pending), byNumbers) {
		if !due(l) {
			continue
		}
		if err := o.flush(l); err != nil {
			return err
		}
	}
	return nil
}

func (o *orderer) flushAll() error {
	o.bytes = 0
	if err := o.flushWhere(func(lane) bool { return true }); err != nil || o.slots == 0 {
		return err
	}
	return o.send(batch{lane: lane{o.receivers[0].ID, backup.MainGroup}}) // only reports progress
}
