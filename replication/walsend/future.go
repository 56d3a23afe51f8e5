package walsend

import (
	"context"
	"slices"

	"quorate/replication/feed"
)

// lookupsMax bounds how often a table is looked up while schema changes keep arriving.
const lookupsMax = 10

// future reads ahead in the log. The server shows the present, in which a name may belong to
// another table than it did at the place that a stream has reached.
type future struct {
	source feed.Source
	end    func() uint64
	server *server

	read   uint64        // the log was read up to this slot
	deltas []loggedDelta // of that part, as far as the stream has not passed them
	bytes  int
}

// fate is what the log says has become of the last table of a lineage.
type fate struct {
	name     tableName
	dropped  bool
	detached bool   // it is no ancestor of the first table any more
	holder   *table // its last state in which it had the rows of the first table
	places   []int  // of the columns that were asked about, among the stored ones; nil if one is gone or not known
}

// consult returns the fate of a table since some place. Unless the table was dropped, it calls ask at a time when
// the server shows that state, perhaps more than once.
func (f *future) consult(ctx context.Context, at place, lineage []*table, places []int, ask func(fate) error) (fate, error) {
	if err := f.readAhead(ctx, at); err != nil {
		return fate{}, err
	}
	later := f.follow(lineage, places)
	for range lookupsMax {
		if later.dropped {
			return later, nil
		}
		for _, d := range f.deltas[max(0, len(f.deltas)-1):] {
			if err := f.server.awaitVisible(ctx, d.at.tx); err != nil {
				return fate{}, err
			}
		}
		err := ask(later)
		if err == nil {
			err = f.readAhead(ctx, at)
		}
		if err != nil {
			return fate{}, err
		}
		asked := later
		if later = f.follow(lineage, places); later.name == asked.name && slices.Equal(later.places, asked.places) {
			return later, nil
		}
	}
	return fate{}, errorf(codeWrongState, "table %s keeps being renamed", lineage[len(lineage)-1].tableName).hint("Start the stream again.")
}

// readAhead leaves in f.deltas those between a place and the end of the log.
func (f *future) readAhead(ctx context.Context, at place) error {
	end := max(at.tx.slot, f.end())
	err := scanDeltas(ctx, f.source, max(f.read+1, at.tx.slot), end, &arriving{}, func(d loggedDelta) error {
		f.deltas = append(f.deltas, d)
		if f.bytes += d.bytes; f.bytes > deltasBytesMax {
			return errorf(codeLimitExceeded, "too many schema changes after position %s", End(at.tx.slot)).
				hint("Drop the replication slot, and copy the tables again.")
		}
		return nil
	})
	f.read = max(f.read, end)
	for len(f.deltas) > 0 && !at.before(f.deltas[0].at) {
		f.bytes -= f.deltas[0].bytes
		f.deltas[0] = loggedDelta{}
		f.deltas = f.deltas[1:]
	}
	return err
}

// follow applies f.deltas to a table and its ancestors.
func (f *future) follow(lineage []*table, places []int) fate {
	states, last := slices.Clone(lineage), len(lineage)-1
	result := fate{name: states[last].tableName, holder: states[last], places: places}
	for _, d := range f.deltas {
		before := states[last]
		for i, t := range states {
			if t == nil {
				continue
			}
			if next, concerned := d.delta.successor(t.tableName); concerned {
				states[i] = next
			}
		}
		after := states[last]
		if result.dropped = after == nil; result.dropped {
			break
		}
		result.name, result.places = after.tableName, movePlaces(result.places, before, after, d.delta.Reset)
		if result.detached = !isLineage(states); !result.detached {
			result.holder = after
		}
	}
	return result
}

// isLineage reports whether each table is a partition of the next.
func isLineage(tables []*table) bool {
	for i, t := range tables[:len(tables)-1] {
		if t == nil || t.Parent == nil || tables[i+1] == nil || *t.Parent != tables[i+1].tableName {
			return false
		}
	}
	return true
}

// movePlaces returns where stored columns are after a command. A column keeps its number in one database. But a reset
// may come from another one, which was seeded without the dropped columns.
func movePlaces(places []int, before, after *table, reset bool) []int {
	switch {
	case places == nil, slices.Equal(before.Unstored, after.Unstored), reset && after.Unstored == nil && before.Generated == nil:
		return places
	case reset:
		return nil
	}
	moved := make([]int, len(places))
	for i, place := range places {
		number := place + 1
		for _, unstored := range before.Unstored {
			if unstored <= number {
				number++
			}
		}
		below, gone := slices.BinarySearch(after.Unstored, number)
		if gone {
			return nil
		}
		moved[i] = number - 1 - below
	}
	return moved
}

// successor returns what becomes of a table, nil if it is dropped.
func (d *delta) successor(name tableName) (t *table, concerned bool) {
	for _, r := range d.Tables {
		if r.Was != nil && *r.Was == name {
			return r.Is, true
		}
	}
	if t := d.table(name); t != nil || !d.Reset {
		return t, t != nil
	}
	// A reset has no old names. A command that alters drops nothing, so it has renamed the one
	// table that it altered, or the schema of all.
	i := slices.IndexFunc(d.Altered, func(n tableName) bool { return len(d.Altered) == 1 || n.Name == name.Name })
	if i < 0 {
		return nil, true
	}
	return d.table(d.Altered[i]), true
}

func (d *delta) table(name tableName) *table {
	for _, r := range d.Tables {
		if r.Is != nil && r.Is.tableName == name {
			return r.Is
		}
	}
	return nil
}
