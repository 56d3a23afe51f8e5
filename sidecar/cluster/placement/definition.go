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

// Move gives a schema to a shard, or to main if to is empty. In between it belongs to main.
func (all Definitions) Move(schema, to string) (changes Definitions, err error) {
	var target Definition
	if to != "" {
		if target, err = all.Find(to); err != nil || slices.Contains(target.Schemas, schema) {
			return nil, err
		}
	}
	if i := slices.IndexFunc(all, func(d Definition) bool { return slices.Contains(d.Schemas, schema) }); i >= 0 {
		from := all[i]
		if len(from.Schemas) == 1 {
			return nil, fmt.Errorf("schema %s is the only one of shard %s: give it to main first, with paxosctl shard drop %[2]s", schema, from.Name)
		}
		from.Schemas = slices.DeleteFunc(slices.Clone(from.Schemas), func(s string) bool { return s == schema })
		changes = append(changes, from)
	}
	if to != "" {
		target.Schemas = slices.Sorted(slices.Values(append(slices.Clone(target.Schemas), schema)))
		changes = append(changes, target)
	}
	return changes, nil
}
