package merge

import (
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
)

// Placed is what a region has saved about a secondary shard.
type Placed struct {
	placement.Record
	Schemas []string
	Leader  string
}

// Revert takes back what a region has learned about a shard from entries that do not stay.
func (p *Plan) Revert(number uint32, known Placed) (Placed, error) {
	main, own := p.Shard(Main), p.Shard(paxosgroup.GroupID(number))
	known = known.withoutLostJoins(main, own)
	if own != nil && known.Gate > own.End {
		known.Opened, known.Closed, known.Gate = 0, false, 0
		for _, x := range own.Placements {
			if x.Slot <= own.Keep && x.Step.MovesShard() {
				known.Learn(x.Slot, &x.Placement)
			}
		}
	}
	if known.Decided <= main.End {
		return known, nil
	}
	known.Decided, known.After = 0, 0
	var definition, firstLost *Placement
	var joinedSince, lostJoins placement.Joins // since the definition
	redefined := false
	for _, x := range main.Placements {
		defines := x.Step == entry.Made || x.Step == entry.Changed || x.Step == entry.Dropped
		switch {
		case x.Number != number || x.Step.AboutKeys():
		case x.Slot <= main.Keep:
			if known.Learn(x.Slot, &x.Placement); defines {
				definition, joinedSince = &x, nil
			} else if x.Step == entry.Joined {
				joinedSince = append(joinedSince, placement.Join{Slot: x.Slot, Schemas: x.Schemas})
			}
		default:
			if x.Step == entry.Joined {
				lostJoins = append(lostJoins, placement.Join{Slot: x.Slot, Schemas: x.Schemas})
			}
			if redefined = redefined || defines; firstLost == nil {
				firstLost = &x
			}
		}
	}
	if firstLost == nil || redefined && definition == nil {
		return known, fmt.Errorf("shard %d was changed after slot %d of main, and no log says any more how it was before", number, main.Keep)
	}
	if known.Schemas = lostJoins.Except(known.Schemas); redefined {
		known.Schemas, known.Leader = slices.Sorted(slices.Values(slices.Concat(definition.Schemas, joinedSince.Schemas()))), definition.Leader
	}
	if known.Apart = firstLost.Step == entry.Folded || firstLost.Step == entry.Joined; known.Apart && known.Decided == 0 {
		// The entry that set it apart was truncated, but the shard's own log has named it.
		if known.Decided = known.Opened; known.Opened == 0 || known.Opened > main.Keep {
			return known, fmt.Errorf("shard %d was folded after slot %d of main, and no log says any more when it was unfolded", number, main.Keep)
		}
	}
	return known, nil
}

// withoutLostJoins takes back the joins, their admissions and the doubts that do not stay. own is nil if no holder has the shard's log.
func (known Placed) withoutLostJoins(main, own *Shard) Placed {
	if known.Decided <= main.End { // else Revert finds the joins in main's log
		known.Schemas = known.Joins.After(main.End).Except(known.Schemas)
	}
	known.Joins, known.Admitted = known.Joins.Between(0, main.End), min(known.Admitted, main.End)
	if known.Doubted > main.End {
		known.Doubted = 0
	}
	if own == nil {
		return known
	}
	for _, x := range own.Placements {
		first := slices.IndexFunc(known.Joins, func(j placement.Join) bool { return slices.Contains(x.Schemas, j.Schemas[0]) })
		if x.Step == entry.Admitted && x.Slot > own.End && first >= 0 {
			known.Admitted = min(known.Admitted, known.Joins[:first].Last())
		}
	}
	return known
}
