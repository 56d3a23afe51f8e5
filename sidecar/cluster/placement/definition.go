package placement

import (
	"errors"
	"fmt"
	"slices"

	"quorate/replication/entry"
)

// Definition is what an operator has said of a secondary shard. One without schemas was dropped.
type Definition struct {
	Name    string
	Schemas []string
	Leader  string // the preferred region
}

// Step returns the step that gives a shard this definition.
func (d Definition) Step() entry.Step {
	if len(d.Schemas) == 0 {
		return entry.Dropped
	}
	return entry.Changed
}

// Redefines reports whether an entry in a slot of main's log replaces the shard's definition. Ask before Learn.
func (r *Record) Redefines(slot uint64, p *entry.Placement) bool {
	return (p.Step == entry.Changed || p.Step == entry.Dropped) && slot > uint64(r.Decided)
}

// MayRedefine returns why main's leader may not give a shard these schemas now. Only in main's log
// does a schema change shards without changing logs.
func (d Directory[S]) MayRedefine(s S, schemas []string) error {
	if d.Apart(s) {
		return errors.New("it has a log of its own")
	}
	for _, other := range d.Known[1:] {
		for _, schema := range schemas {
			if other != s && slices.Contains(other.View().Schemas, schema) {
				return fmt.Errorf("schema %s belongs to another shard", schema)
			}
		}
	}
	return nil
}

// Definitions are those of all secondary shards. Their methods plan an operator's commands: they
// return the new definitions, in the order in which they are to be logged.
type Definitions []Definition

// Find returns a shard that was not dropped.
func (all Definitions) Find(name string) (Definition, error) {
	i := slices.IndexFunc(all, func(d Definition) bool { return d.Name == name && len(d.Schemas) > 0 })
	if i < 0 {
		return Definition{}, fmt.Errorf("no shard %q beside main: paxosctl shard list names them", name)
	}
	return all[i], nil
}

// Set gives a shard another preferred region.
func (all Definitions) Set(name, leader string) (Definitions, error) {
	d, err := all.Find(name)
	if err != nil || d.Leader == leader {
		return nil, err
	}
	d.Leader = leader
	return Definitions{d}, nil
}

// Drop gives a shard's schemas to main.
func (all Definitions) Drop(name string) (Definitions, error) {
	d, err := all.Find(name)
	if err != nil {
		return nil, err
	}
	d.Schemas = nil
	return Definitions{d}, nil
}

// Move gives schemas to a shard, or to main if to is empty. In between they belong to main.
func (all Definitions) Move(schemas []string, to string) (changes Definitions, err error) {
	var target Definition
	if to != "" {
		if target, err = all.Find(to); err != nil {
			return nil, err
		}
	}
	for _, from := range all {
		kept := slices.DeleteFunc(slices.Clone(from.Schemas), func(s string) bool { return slices.Contains(schemas, s) })
		switch {
		case from.Name == to || len(kept) == len(from.Schemas):
			continue
		case len(from.Schemas) == 1:
			return nil, fmt.Errorf("schema %s is the only one of shard %s: give it to main first, with paxosctl shard drop %[2]s", from.Schemas[0], from.Name)
		case len(kept) == 0:
			return nil, fmt.Errorf("shard %s would have no schema left: give its schemas to main first, with paxosctl shard drop %[1]s", from.Name)
		}
		from.Schemas = kept
		changes = append(changes, from)
	}
	if joined := slices.Compact(slices.Sorted(slices.Values(slices.Concat(target.Schemas, schemas)))); to != "" && len(joined) > len(target.Schemas) {
		target.Schemas = joined
		changes = append(changes, target)
	}
	return changes, nil
}
