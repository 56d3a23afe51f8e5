package seeding

import (
	"encoding/json"
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/status/admin"
	"quorate/snapshot"
)

// Image is a complete image, loaded beside the database that it will replace.
type Image struct {
	Base        paxosgroup.Base // its position in the log
	shards      []ShardImage    // the same in the logs of other shards
	earlier     Earlier
	incarnation paxosgroup.Incarnation
	From        string // the region that it came from
}

// ShardImage is where an image is in the log of a secondary shard.
type ShardImage struct {
	Record cluster.ShardRecord `json:"record"` // as of the image's place in main's log
	Base   []byte              `json:"base"`
}

// base returns where the receiver's log begins.
func (i *ShardImage) base() (paxosgroup.Base, error) { return paxosgroup.DecodeBase(i.Base) }

// learn takes in a placement that the image has come to include.
func (l *Image) learn(slot paxosgroup.Slot, p *entry.Placement) {
	i := slices.IndexFunc(l.shards, func(s ShardImage) bool { return s.Record.Name == p.Shard })
	if i < 0 {
		i = len(l.shards)
		l.shards = append(l.shards, ShardImage{Record: cluster.ShardRecord{Name: p.Shard, Number: p.Number, Schemas: p.Schemas, Leader: p.Leader, Members: p.Members}})
	}
	r := &l.shards[i].Record
	r.Define(slot, p)
	r.Learn(slot, p)
}

// Bases are the positions of an image in the logs of all groups.
type Bases map[paxosgroup.GroupID]paxosgroup.Base

func (l *Image) Bases() (Bases, error) {
	all := Bases{mainNumber: l.Base}
	for i := range l.shards {
		base, err := l.shards[i].base()
		if err != nil {
			return nil, fmt.Errorf("image of region %s: %w", l.From, err)
		}
		all[paxosgroup.GroupID(l.shards[i].Record.Number)] = base
	}
	return all, nil
}

// mainNumber is the group of main.
const mainNumber paxosgroup.GroupID = 1

// SlotsOf returns where another region's rows stand in the log of each shard.
func SlotsOf(rows *snapshot.Rows) (map[string]paxosgroup.Slot, error) {
	slots := map[string]paxosgroup.Slot{admin.MainShard: paxosgroup.Slot(rows.Slot)}
	if len(rows.Shards) == 0 {
		return slots, nil
	}
	var shards []ShardImage
	if err := json.Unmarshal(rows.Shards, &shards); err != nil {
		return nil, fmt.Errorf("read where its rows stand: %w", err)
	}
	for _, s := range shards {
		base, err := s.base()
		if err != nil {
			return nil, fmt.Errorf("read where its rows stand in shard %s: %w", s.Record.Name, err)
		}
		slots[s.Record.Name] = base.Slot
	}
	return slots, nil
}
