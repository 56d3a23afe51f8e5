package replicationslots

import (
	"maps"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// movesKept is how many moves of a shard stay although no recorded slot needs them: temporary slots, and those
// that are being created, may.
const movesKept = 16

// grant says which slots a role may create.
type grant struct {
	Shard string `json:"shard"`
	// ByNumber: the consumer stores the OIDs of tables, which are each database's own.
	ByNumber bool `json:"by_number,omitempty"`
}

// Slot is a replication slot.
type Slot struct {
	Name string `json:"name"`
	Role string `json:"role"`
	grant
	Created   paxosgroup.Slot `json:"created"`    // of its first record; tells it from an earlier one of that name
	ClusterID uint64          `json:"cluster_id"` // a recovery from a lost majority changes it, and reuses slots of the log
	// The database in which it was created.
	Database    entry.Database         `json:"database,omitzero"`
	Region      string                 `json:"region"`
	Incarnation paxosgroup.Incarnation `json:"incarnation"`

	progress
	Lost bool `json:"lost,omitempty"`
}

// progress is how far a consumer has come.
type progress struct {
	Confirmed    position `json:"confirmed"`
	Facts        []byte   `json:"facts,omitempty"`        // walsend.Facts at that position
	Publications []string `json:"publications,omitempty"` // that it has asked for last
}

// record is one change of the registry. Exactly one field is set, apart from Revivable.
type record struct {
	Allow    *allowance `json:"allow,omitempty"`
	Disallow string     `json:"disallow,omitempty"`
	Create   *Slot      `json:"create,omitempty"`
	Advance  []advance  `json:"advance,omitempty"`
	Lose     *slotID    `json:"lose,omitempty"`
	Drop     *slotID    `json:"drop,omitempty"`
	// Revivable goes with Drop; see revival.go.
	Revivable bool `json:"revivable,omitempty"`
}

type allowance struct {
	Role string `json:"role"`
	grant
}

type slotID struct {
	Name    string          `json:"name"`
	Created paxosgroup.Slot `json:"created"`
}

func (s *Slot) id() *slotID { return &slotID{s.Name, s.Created} }

// advance leaves out the facts if they have not changed.
type advance struct {
	slotID
	progress
}

// registry is what main's log says about replication slots up to a slot. Its maps and lists are shared between copies, and
// never changed.
type registry struct {
	Through paxosgroup.Slot    `json:"through"`
	Changed paxosgroup.Slot    `json:"changed,omitempty"` // the slot of the last record
	Roles   map[string]grant   `json:"roles,omitempty"`
	Slots   map[string]Slot    `json:"slots,omitempty"`
	Shards  map[string]history `json:"shards,omitempty"`
	Dropped []Slot             `json:"dropped,omitempty"` // that can be revived, the newest last
}

func with[V any](m map[string]V, key string, value V) map[string]V {
	changed := make(map[string]V, len(m)+1)
	maps.Copy(changed, m)
	changed[key] = value
	return changed
}

func without[V any](m map[string]V, key string) map[string]V {
	changed := maps.Clone(m)
	delete(changed, key)
	return changed
}

// find returns the slot that a record means, unless it was dropped since.
func (r *registry) find(id *slotID) (Slot, bool) {
	s, ok := r.Slots[id.Name]
	return s, ok && s.Created == id.Created
}

// apply takes in the record in a slot of main's log. One that no longer fits changes nothing: its proposer may
// have given up waiting for an earlier one.
func (r *registry) apply(at paxosgroup.Slot, change *record) {
	r.Changed = at
	switch {
	case change.Allow != nil:
		r.Roles = with(r.Roles, change.Allow.Role, change.Allow.grant)
	case change.Disallow != "":
		r.Roles = without(r.Roles, change.Disallow)
	case change.Create != nil:
		if _, taken := r.Slots[change.Create.Name]; !taken {
			s := *change.Create
			s.Created = at
			r.Slots = with(r.Slots, s.Name, s)
			r.forgetDropped(s.Name)
		}
	case change.Lose != nil:
		if s, ok := r.find(change.Lose); ok {
			s.Lost, s.Facts = true, nil
			r.Slots = with(r.Slots, s.Name, s)
		}
	case change.Drop != nil:
		if s, ok := r.find(change.Drop); ok {
			r.Slots = without(r.Slots, s.Name)
			if change.Revivable {
				r.rememberDropped(s)
			}
		}
	case len(change.Advance) > 0:
		r.Slots = maps.Clone(r.Slots)
		for _, a := range change.Advance {
			if s, ok := r.find(&a.slotID); ok && !s.Lost && a.Confirmed.number() >= s.Confirmed.number() {
				if a.Facts == nil {
					a.Facts = s.Facts
				}
				s.progress = a.progress
				r.Slots[s.Name] = s
			}
		}
	}
}

// place takes in a placement in a slot of main's log.
func (r *registry) place(at paxosgroup.Slot, p *entry.Placement) {
	if p.Step != entry.Apart && p.Step != entry.Folded {
		return
	}
	h := r.Shards[p.Shard]
	h.Moves = append(slices.Clip(h.Moves), move{Slot: at, Apart: p.Step == entry.Apart, After: paxosgroup.Slot(p.After)})
	passed := unbounded
	for _, s := range r.Slots {
		if s.Shard == p.Shard && !s.Lost {
			passed = min(passed, s.Confirmed.Main)
		}
	}
	for len(h.Moves) > movesKept && h.Moves[0].Slot <= passed {
		h.Forgotten, h.Moves = h.Moves[0].Slot, h.Moves[1:]
	}
	r.Shards = with(r.Shards, p.Shard, h)
}
