package cluster

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
)

// ShardRecord is what this region knows of a shard beside main. It is saved because the
// shard's group must vote before the database can be read, and because the logs that say
// so are truncated.
type ShardRecord struct {
	Name    string   `json:"name"`
	Number  uint32   `json:"number"` // of its group
	Schemas []string `json:"schemas"`
	Leader  string   `json:"leader,omitempty"` // the region that leads it, if that can
	Members []byte   `json:"members"`          // of its group, when it was made or when this region joined

	placement.Record

	Cut         bool         `json:"cut,omitempty"` // as in Identity
	Checkpoints []Checkpoint `json:"checkpoints,omitempty"`
}

// Define takes in the schemas and the preferred region of an entry. Call it before Learn.
func (r *ShardRecord) Define(slot paxosgroup.Slot, p *entry.Placement) {
	if r.Schemas = r.SchemasAfter(slot, p, r.Schemas); r.Redefines(uint64(slot), p) {
		r.Leader = p.Leader
	}
}

// Shard returns the record of a shard; nil if there is none.
func (id *Identity) Shard(name string) *ShardRecord {
	i := slices.IndexFunc(id.Shards, func(r ShardRecord) bool { return r.Name == name })
	if i < 0 {
		return nil
	}
	return &id.Shards[i]
}

// ChangeShard changes the record of a shard, which it creates if there is none.
func (id *Identity) ChangeShard(name string, change func(r *ShardRecord)) {
	id.Shards = slices.Clone(id.Shards) // the old identity stays as it is
	if id.Shard(name) == nil {
		id.Shards = append(id.Shards, ShardRecord{Name: name})
	}
	change(id.Shard(name))
}

// Identity returns the record as CheckpointAt wants it.
func (r *ShardRecord) Identity() *Identity { return &Identity{Cut: r.Cut, Checkpoints: r.Checkpoints} }
