package merge

import (
	"fmt"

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
	main := p.Shard(Main)
	if own := p.Shard(paxosgroup.GroupID(number)); own != nil && known.Gate > own.End {
		known.Opened, known.Closed, known.Gate = 0, false, 0
		for _, x := range own.Placements {
			if x.Slot <= own.Keep {
				known.Learn(x.Slot, &x.Placement)
			}
		}
	}
	if known.Decided <= main.End {
		return known, nil
	}
	known.Decided, known.After = 0, 0
	var definition, firstLost *Placement
	redefined := false
	for _, x := range main.Placements {
		defines := x.Step == entry.Made || x.Step == entry.Changed || x.Step == entry.Dropped
		switch {
		case x.Number != number:
		case x.Slot <= main.Keep:
			if known.Learn(x.Slot, &x.Placement); defines {
				definition = &x
			}
		default:
			if redefined = redefined || defines; firstLost == nil {
				firstLost = &x
			}
		}
	}
	if firstLost == nil || redefined && definition == nil {
		return known, fmt.Errorf("shard %d was changed after slot %d of main, and no log says any more how it was before", number, main.Keep)
	}
	if redefined {
		known.Schemas, known.Leader = definition.Schemas, definition.Leader
	}
	if known.Apart = firstLost.Step == entry.Folded; known.Apart && known.Decided == 0 {
		// The entry that set it apart was truncated, but the shard's own log has named it.
		if known.Decided = known.Opened; known.Opened == 0 || known.Opened > main.Keep {
			return known, fmt.Errorf("shard %d was folded after slot %d of main, and no log says any more when it was unfolded", number, main.Keep)
		}
	}
	return known, nil
}
