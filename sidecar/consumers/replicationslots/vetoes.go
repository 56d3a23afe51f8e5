package replicationslots

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"quorate/replication/entry"
)

// The changes of a cluster that would cost a consumer rows, or its slot. Only the region that leads main asks.

// CheckSchemas refuses to give schemas to another shard while a slot reads their tables: some of their rows would be
// in a log that it does not carry. A slot that was never read may read any publication.
func (s *Service) CheckSchemas(ctx context.Context, schemas []string) error {
	r, err := s.journal.current()
	if err != nil {
		return err
	}
	for _, u := range s.uses.list(r) {
		if s.lost(&u.slot) || u.slot.Database != entry.FirstDatabase { // shards exist only there
			continue
		}
		read, err := s.exists(ctx, `SELECT FROM pg_publication_tables
			WHERE coalesce(pubname::text = ANY ($1), pubname <> 'quorate') AND schemaname::text = ANY ($2)`, u.slot.Publications, schemas)
		if err != nil || read {
			return cmp.Or(err, fmt.Errorf("replication slot %s reads tables of these schemas, and carries only those of shard %s: take them out of %s, or drop the slot",
				u.slot.Name, u.slot.Shard, cmp.Or(strings.Join(u.slot.Publications, ", "), "every publication")))
		}
	}
	return nil
}

// CheckLeaving refuses to remove the last regions that have entries which a slot needs. The log of a region that has
// joined later begins at its image. Regions that do not answer count for nothing, so a lost one can be removed.
func (s *Service) CheckLeaving(ctx context.Context, stays func(region string) bool) error {
	r, err := s.journal.current()
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(r.Slots)) {
		slot := r.Slots[name]
		if s.lost(&slot) {
			continue
		}
		if slot.ByNumber && !stays(slot.Region) && slices.Contains(s.cfg.Remote.Holders(ctx, s.main.Name(), s.main.Group(), unbounded), slot.Region) {
			return fmt.Errorf("replication slot %s knows tables by their OIDs in region %s: drop it first, with paxosctl slot drop %[1]s", slot.Name, slot.Region)
		}
		for _, n := range s.needsOf(r, &slot) {
			if stays(s.cfg.Region.Region) && n.log.Group().Status().Base <= n.after {
				continue
			}
			if holders := s.cfg.Remote.Holders(ctx, n.log.Name(), n.log.Group(), n.after); len(holders) > 0 && !slices.ContainsFunc(holders, stays) {
				return fmt.Errorf("replication slot %s needs a part of the log that only %s still has: let its consumer catch up, or drop the slot; see paxosctl slot list",
					slot.Name, strings.Join(holders, ", "))
			}
		}
	}
	return nil
}
