package placement

import "quorate/paxosgroup"

// ReadTarget is how far a log must be applied before a read.
type ReadTarget[S Shard] struct {
	Log  S
	Slot paxosgroup.Slot
}

// Reached reports whether a healthy database shows the log that far.
func (t ReadTarget[S]) Reached() bool {
	v := t.Log.View()
	return v.Applied >= t.Slot && (v.Settled || !v.Proposing.IsZero())
}

// ReadTargets lists the logs that a read with main's read index waits for: main's first, then
// those of the shards that are apart, whose read indexes the caller asks for. It returns nil
// while this region does not know them all.
//
// Main's log says which other logs exist: a shard that acknowledged a commit in its own log was
// unfolded below that index. If it is still apart, its read index covers the commit. If it was
// folded since, the fold does, because replay passes that entry only after the end of the
// shard's log. Later changes of placement do not matter.
func (d Directory[S]) ReadTargets(index paxosgroup.Slot) []ReadTarget[S] {
	if d.main().View().Learned < index {
		return nil
	}
	targets := []ReadTarget[S]{{d.main(), index}}
	for i, s := range d.Known[1:] {
		switch placed := s.View().Placed; {
		case !placed.Apart:
			targets[0].Slot = max(targets[0].Slot, placed.Decided)
		case i+1 >= len(d.Running): // its group has not started here
			return nil
		default:
			targets = append(targets, ReadTarget[S]{Log: s})
		}
	}
	return targets
}
