package entry

import (
	"encoding/json"
	"fmt"
)

// Placement says which log orders the commits of a shard beside main. A shard is made
// folded: main's log orders its commits. Then it can be set apart, with a group of its
// own, and folded again.
//
// A step that moves commits from one log to another names the last slot of the log they
// come from. A region applies the step when it has applied that slot. It was effective
// before the step was proposed, so no two logs can wait for each other.
type Placement struct {
	Shard  string `json:"shard"`
	Number uint32 `json:"number"` // of the shard's group
	Step   Step   `json:"step"`
	After  uint64 `json:"after,omitempty"` // slot of the other log

	Refers bool `json:"refers,omitempty"` // of Apart and Joined: the tables have foreign keys to main

	// Of Made. Changed and Dropped have Schemas and Leader. Joined, Admitted and Doubted have the Schemas that they are about.
	Schemas []string `json:"schemas,omitempty"` // all tables in these are the shard's
	Leader  string   `json:"leader,omitempty"`  // the region that leads it, if that can
	Members []byte   `json:"members,omitempty"` // the group's first membership
}

// Step is what happens to a shard.
type Step string

// The steps. Opened, Closed, Admitted and Needs are in the shard's own log, the others in that of main.
const (
	Made   Step = "made"
	Apart  Step = "apart"  // from here on the shard's log orders its commits
	Folded Step = "folded" // from here on main's log does
	Opened Step = "opened" // the shard's first entry after Apart
	Closed Step = "closed" // its last one before Folded

	// From log level 7 on, and only while the shard is folded.
	Changed Step = "changed" // it has other schemas, or another preferred region
	Dropped Step = "dropped" // it has no schemas

	// The shard keeps its log.
	Joined   Step = "joined"   // main's log orders no more commits in these schemas
	Admitted Step = "admitted" // from here on the shard's log orders those of the joins up to After
	Needs    Step = "needs"    // the next commits may refer to rows that main's log has up to After
	Doubted  Step = "doubted"  // a recovery may have lost such rows, so the foreign keys from these schemas to main are NOT VALID
)

// MovesShard reports whether the step is part of a change of the whole shard's log or definition.
func (s Step) MovesShard() bool { return s != Joined && s != Admitted && !s.AboutKeys() }

// AboutKeys reports whether the step only concerns foreign keys. It changes neither rows nor the log of any table.
func (s Step) AboutKeys() bool { return s == Needs || s == Doubted }

// IsPlacement reports whether an encoded payload is one, without decoding it.
func IsPlacement(payload []byte) bool {
	return len(payload) > 1 && payload[0] == version && Type(payload[1]) == TypePlacement
}

func (p *Placement) append(dst []byte) []byte {
	b, err := json.Marshal(p)
	if err != nil {
		panic(fmt.Sprintf("entry: append: %v", err)) // it has only strings and numbers
	}
	return append(dst, b...)
}

func decodePlacement(b []byte) (*Placement, error) {
	var p Placement
	if err := json.Unmarshal(b, &p); err != nil {
		return nil, corrupt("placement: %v", err)
	}
	switch p.Step {
	case Made, Apart, Folded, Opened, Closed, Changed, Dropped, Joined, Admitted, Needs, Doubted:
	default:
		return nil, corrupt("placement: unknown step %q", p.Step)
	}
	if p.Shard == "" || p.Number < 2 || p.Step == Joined && len(p.Schemas) == 0 {
		return nil, corrupt("placement: shard %q with number %d", p.Shard, p.Number)
	}
	return &p, nil
}
