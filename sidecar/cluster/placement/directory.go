package placement

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/ledger"
)

// Shard is the owner's type for a shard of its region.
type Shard interface {
	comparable
	View() View
}

// View is the state of a shard in one region, as far as decisions about placement need it.
type View struct {
	Group   paxosgroup.GroupID
	Schemas []string        // of a secondary shard
	Placed  *Record         // the zero Record for main
	Account *ledger.Account // of the shard's log

	Learned  paxosgroup.Slot // of the shard's log
	Applied  paxosgroup.Slot // of the shard's log
	Recorded paxosgroup.Slot // the decision of main's log that the database has recorded
	Joined   paxosgroup.Slot // the last join that it has recorded,
	Admitted paxosgroup.Slot // and the last whose tables it has opened
	Awaits   paxosgroup.Slot // of main's log: replay of the shard's log has waited for it

	Proposing paxosgroup.Ballot // the term in which captured commits are proposed; zero: none
	Promoting bool
	Open      bool // the gate is open for this log
	Settled   bool // no local transaction is left that could still commit or be divergent
}

// Directory answers questions about all shards of a region. It holds no state of its own, so
// the owner may create one for each question.
type Directory[S Shard] struct {
	Known   []S // main first
	Running []S // those that take part in their groups: a prefix of Known
	Marks   *Marks
}

func (d Directory[S]) main() S { return d.Known[0] }

// Apart reports whether the shard's own log orders its commits.
func (d Directory[S]) Apart(s S) bool { return s == d.main() || s.View().Placed.Apart }

// MayOpen reports whether the region that leads the shard's log may take writes.
func (d Directory[S]) MayOpen(s S) bool { return s == d.main() || s.View().Placed.MayOpen() }

// LogOf returns the shard whose log orders this database's changes in a schema. That is main until the database has admitted a
// schema that has joined a shard: such a change was made before the join, or in a term of main that has ended.
func (d Directory[S]) LogOf(schema string) S {
	for _, s := range d.Known[1:] {
		if v := s.View(); v.Placed.Apart && slices.Contains(v.Schemas, schema) && !slices.Contains(v.arriving().Schemas(), schema) {
			return s
		}
	}
	return d.main()
}

// ShardOf returns the shard that has a schema, whether it is apart or folded.
func (d Directory[S]) ShardOf(schema string) S {
	for _, s := range d.Known[1:] {
		if slices.Contains(s.View().Schemas, schema) {
			return s
		}
	}
	return d.main()
}

// Moved reports whether the shard of a schema has a placement that the database has not recorded.
// Then the database's commits in that schema were made for another log than LogOf names.
func (d Directory[S]) Moved(schema string) bool {
	v := d.ShardOf(schema).View()
	return v.Recorded < v.Placed.Decided
}

// LogOfCommit returns the shard whose log holds a commit, or is to hold it. PostgreSQL may
// send a commit again after its shard has changed logs, so every log is searched.
func (d Directory[S]) LogOfCommit(schema string, c ledger.Commit) S {
	s := d.LogOf(schema)
	for _, other := range d.Running {
		if other != s && other.View().Account.Own.Has(c) {
			return other
		}
	}
	return s
}

// Folded lists the shards whose commits are in main's log.
func (d Directory[S]) Folded() []S {
	var folded []S
	for _, s := range d.Known[1:] {
		if !s.View().Placed.Apart {
			folded = append(folded, s)
		}
	}
	return folded
}

// Gates lists the shards whose gates the leader of a log opens, in that order. The log's own comes
// first, because the database records the promotion with it. A commit that passed another gate
// earlier would count as divergent if the promotion ended there, although it may still become effective.
func (d Directory[S]) Gates(log S) []S {
	if log != d.main() {
		return []S{log}
	}
	return append([]S{log}, d.Folded()...)
}

// GatesToClose lists the shards whose gates a region closes when it stops leading a log. For main
// these include shards whose unfold the database has yet to record: a deposed leader may learn
// of that before it has closed anything.
func (d Directory[S]) GatesToClose(log S) []S {
	var gates []S
	if log == d.main() {
		for _, s := range d.Known[1:] {
			if v := s.View(); !v.Placed.Apart || v.Recorded < v.Placed.Decided {
				gates = append(gates, s)
			}
		}
	}
	return append(gates, log)
}

// ClosesGate reports whether a region that stops leading the shard's log closes the shard's gate.
// The gate of a folded shard is main's, unless it is still open for the shard's own log: a deposed
// leader may learn of the fold before it learns of its successor.
func (d Directory[S]) ClosesGate(s S) bool { return d.Apart(s) || s.View().Open }

// Learn takes in an effective entry about a shard, from main's log or from the shard's own.
// It reports whether the database's opening of the shard's log is void: what this region
// committed in an earlier placement cannot be continued.
func (d Directory[S]) Learn(s S, slot paxosgroup.Slot, p *entry.Placement) (openingVoid bool) {
	v := s.View()
	was := v.Placed.Decided
	if v.Placed.Learn(slot, p); !p.Step.MovesShard() {
		return false
	}
	moved := v.Placed.Decided != was
	if moved {
		delete(d.Marks.released, v.Group)
	}
	d.Marks.forget(v.Schemas)
	return moved && v.Placed.Decided > v.Recorded
}

// MayApply reports whether replay of a log may pass an entry about the shard s. An entry that
// continues another log waits until that log is applied as far as the entry says.
func (d Directory[S]) MayApply(log, s S, p *entry.Placement) bool {
	other := d.main()
	if log == other {
		other = s
	}
	return other.View().Applied >= paxosgroup.Slot(p.After)
}

// MayFold reports whether main's leader may propose that the shard is folded: the shard's log
// is closed, and this database has all of it.
func (d Directory[S]) MayFold(s S) bool {
	v := s.View()
	return v.Placed.AwaitsFold() && v.Applied >= v.Placed.Gate
}

// NextToFold returns a shard for which MayFold holds.
func (d Directory[S]) NextToFold() (s S, ok bool) {
	if i := slices.IndexFunc(d.Running[1:], d.MayFold); i >= 0 {
		return d.Running[1+i], true
	}
	return s, false
}

// Unrecorded lists the shards whose placement replay has passed, and the database lacks.
// Those are decisions of this region as main's leader: its own entries are not replayed.
func (d Directory[S]) Unrecorded() []S {
	var due []S
	for _, s := range d.Known[1:] {
		if v := s.View(); v.Recorded < v.Placed.Decided && v.Placed.Decided <= d.main().View().Applied {
			due = append(due, s)
		}
	}
	return due
}

// MayRepair reports whether the shard's log is learned past the end of all its earlier placements.
// Until then a repair could undo a commit that is effective there: a move voids the database's
// opening just as another region's term does, but does not say what came before it.
func (d Directory[S]) MayRepair(s S) bool {
	v := s.View()
	return v.Learned >= max(v.Placed.After, v.Placed.Gate) && (!v.Placed.Apart || v.Placed.Opened >= v.Placed.Decided)
}

// Decided reports whether it is known of each shard that this region leads it, or that it
// follows another region. Until then nothing is confirmed: even a position without a commit
// may stand for sequence values that no mark covers.
func (d Directory[S]) Decided() bool {
	for _, s := range d.Running {
		if v := s.View(); !v.Settled && v.Proposing.IsZero() {
			return false
		}
	}
	return true
}
