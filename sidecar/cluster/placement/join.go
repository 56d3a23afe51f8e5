package placement

import (
	"errors"
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Join is schemas that main's log has given to a shard while that was apart.
type Join struct {
	Slot    paxosgroup.Slot `json:"slot"` // of main's log
	Schemas []string        `json:"schemas"`
}

// Joins are in the order of their slots.
type Joins []Join

// Between returns those after one slot, and up to another.
func (all Joins) Between(after, through paxosgroup.Slot) Joins {
	all = all.After(after)
	return all[:len(all)-len(all.After(through))]
}

// After returns those after a slot. It takes no time for the others.
func (all Joins) After(slot paxosgroup.Slot) Joins {
	first := len(all)
	for first > 0 && all[first-1].Slot > slot {
		first--
	}
	return all[first:]
}

// Last returns the slot of the last one; 0 if there is none.
func (all Joins) Last() paxosgroup.Slot {
	if len(all) == 0 {
		return 0
	}
	return all[len(all)-1].Slot
}

// Schemas lists the schemas of all.
func (all Joins) Schemas() (schemas []string) {
	for _, j := range all {
		schemas = append(schemas, j.Schemas...)
	}
	return schemas
}

// Except returns the schemas that are in none of them.
func (all Joins) Except(schemas []string) []string {
	if len(all) == 0 {
		return schemas
	}
	joined := slices.Sorted(slices.Values(all.Schemas()))
	return slices.DeleteFunc(slices.Clone(schemas), func(schema string) bool {
		_, found := slices.BinarySearch(joined, schema)
		return found
	})
}

// Extends reports whether an entry in a slot of main's log is a join that the record lacks. Ask before Learn.
func (r *Record) Extends(slot paxosgroup.Slot, p *entry.Placement) bool {
	return p.Step == entry.Joined && slot > max(r.Decided, r.Joins.Last())
}

// SchemasAfter returns the schemas that a shard has after an entry, given those before it. Ask before Learn.
func (r *Record) SchemasAfter(slot paxosgroup.Slot, p *entry.Placement, before []string) []string {
	switch {
	case r.Redefines(uint64(slot), p):
		return p.Schemas
	case r.Extends(slot, p):
		return slices.Sorted(slices.Values(slices.Concat(before, p.Schemas)))
	}
	return before
}

// Unadmitted returns the joins that the shard's log is not known to have taken over.
func (r *Record) Unadmitted() Joins { return r.Joins.After(r.Admitted) }

// arriving returns the joins whose tables this database has not opened for the shard. The region has no commit in them
// that the shard's log could order, and may not hand out the values of their sequences.
func (v View) arriving() Joins { return v.Placed.Joins.After(v.Admitted) }

// own returns the schemas whose commits the shard's log orders in this region, while the shard is apart.
func (v View) own() []string { return v.arriving().Except(v.Schemas) }

// Joining is the move of main's leader that ends with the entry Joined. Its gate is that of the joining schemas, and its check
// is final, because no schema change can pass between the two.
func Joining() Move { return Move{CloseGate, Drain, ReleaseSequences, Propose} }

// Admission is the move of the shard's leader that ends with the entry Admitted. The tables open when that is effective.
func Admission() Move { return Move{AdvanceSequences, Propose} }

// MayJoin returns why main's leader may not let these schemas join a shard now.
func (d Directory[S]) MayJoin(s S, schemas []string) error {
	if !s.View().Placed.MayOpen() {
		return errors.New("it has no log of its own")
	}
	for _, schema := range schemas {
		if d.ShardOf(schema) != d.main() {
			return fmt.Errorf("schema %s does not belong to main", schema)
		}
	}
	return nil
}

// ToRecord returns the joins that replay of main's log has passed, and the database lacks: this region's own, or those before
// an image. The database must have the shard's placement first.
func (d Directory[S]) ToRecord(s S) Joins {
	v := s.View()
	if v.Recorded < v.Placed.Decided {
		return nil
	}
	return v.Placed.Joins.Between(v.Joined, d.main().View().Applied)
}

// ToAdmit returns the joins whose tables the database can open now. It has all that main's log has ordered in them. A region that
// does not lead the shard waits for the leader's entry, so that no new leader takes their writes without one. The leader also repeats
// an entry that a recovery has lost.
func (d Directory[S]) ToAdmit(s S, leads bool) Joins {
	v := s.View()
	through := min(v.Joined, d.main().View().Applied)
	if leads {
		return v.Placed.Joins.Between(min(v.Admitted, v.Placed.Admitted), through)
	}
	return v.Placed.Joins.Between(v.Admitted, min(through, v.Placed.Admitted))
}

// departure is schemas that main's leader is about to give to a shard in a term.
type departure struct {
	schemas []string
	term    paxosgroup.Ballot
}

// ReleaseSchemas is Release for schemas of main that are about to join a shard. Without schemas it takes a release back.
func (d Directory[S]) ReleaseSchemas(schemas []string, term paxosgroup.Ballot) {
	d.Marks.leaving = departure{schemas, term}
	d.Marks.forget(schemas)
}

// Admit follows the opening of joined schemas in a region that leads their shard, which marks their sequences from now on.
func (d Directory[S]) Admit(admitted Joins) {
	d.Marks.leaving.schemas = admitted.Except(d.Marks.leaving.schemas)
	d.Marks.forget(admitted.Schemas())
}

// inTransit lists the schemas whose sequences this region may not hand out, whichever logs it leads.
func (d Directory[S]) inTransit() (schemas []string) {
	if leaving := d.Marks.leaving; leaving.term == d.main().View().Proposing {
		schemas = slices.DeleteFunc(slices.Clone(leaving.schemas), func(schema string) bool { return d.ShardOf(schema) != d.main() })
	}
	for _, s := range d.Known[1:] {
		schemas = append(schemas, s.View().arriving().Schemas()...)
	}
	return schemas
}
