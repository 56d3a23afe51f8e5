package shard

import (
	"context"
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
)

// Definitions returns those of the secondary shards, dropped ones included.
func (set *Set) Definitions() (all placement.Definitions) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.known[1:] {
		all = append(all, placement.Definition{Name: s.name, Schemas: s.placed.Schemas, Leader: s.placed.Leader})
	}
	return all
}

// Dropped reports whether the shard was dropped. It stays folded, without schemas. The caller does not hold mu.
func (s *Shard) Dropped() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dropped()
}

func (s *Shard) dropped() bool { return !s.IsMain() && len(s.placed.Schemas) == 0 }

// CheckRedefinition returns why main's leader cannot give shards these definitions, or the shards
// could not have their own logs afterwards.
func (s *Shard) CheckRedefinition(ctx context.Context, changes placement.Definitions) error {
	return s.decides(ctx, func(ctx context.Context, se *Session, _ paxosgroup.Ballot) error {
		var placed []catalog.Placed
		var fromMain []string
		se.mu.Lock()
		for _, d := range changes {
			placed = append(placed, catalog.Placed{Name: d.Name, Schemas: d.Schemas, Apart: se.set.named(d.Name).placed.Apart})
			for _, schema := range d.Schemas {
				if !slices.ContainsFunc(se.set.known, func(x *Shard) bool { return slices.Contains(x.placed.Schemas, schema) }) {
					fromMain = append(fromMain, schema)
				}
			}
		}
		se.mu.Unlock()
		if err := catalog.SchemasFor(ctx, se.ctl, fromMain); err != nil {
			return err
		}
		found, err := catalog.CrossingAfter(ctx, se.ctl, placed)
		if found != "" {
			return fmt.Errorf("afterwards %s: drop that, or keep both in one shard", found)
		}
		return err
	})
}

// Redefine gives a folded shard another definition, where main is led.
func (s *Shard) Redefine(ctx context.Context, d placement.Definition) error {
	return s.decides(ctx, func(ctx context.Context, se *Session, ballot paxosgroup.Ballot) error {
		return se.redefine(ctx, ballot, d)
	})
}

func (se *Session) redefine(ctx context.Context, ballot paxosgroup.Ballot, d placement.Definition) error {
	se.mu.Lock()
	x := se.set.named(d.Name)
	refused, placed := se.set.Directory().MayRedefine(x, d.Schemas), x.placedAs()
	se.mu.Unlock()
	if refused != nil {
		return fmt.Errorf("shard %s cannot be changed, because %w: run the command again", d.Name, refused)
	}
	placed.Schemas, placed.Leader = d.Schemas, d.Leader
	proposed, decided := false, paxosgroup.Slot(0)
	err := catalog.Redefine(ctx, se.ctl, placed, func() (uint64, error) {
		proposed = true
		ctx, cancel := context.WithTimeout(ctx, DrainWithin) // writers of the schemas wait
		defer cancel()
		p := entry.Placement{Shard: d.Name, Number: placed.Number, Step: d.Step(), Schemas: d.Schemas, Leader: d.Leader}
		err := se.placeIn(ctx, ballot, &p, func() bool {
			decided = x.placed.Decided
			return uint64(decided) > placed.Decided
		})
		return uint64(decided), err
	})
	if err != nil && proposed { // the next term records what the log says
		return se.inDoubt(err)
	}
	if err == nil {
		se.mu.Update(func() { x.recorded = decided })
	}
	return err
}
