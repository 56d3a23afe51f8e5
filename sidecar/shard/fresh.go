package shard

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/placement"
)

// Fresh returns when this region's database shows every commit that was acknowledged in any region before the
// call. It returns the slot of main's log up to which the database is known to be fresh.
func (set *Set) Fresh(ctx context.Context) (paxosgroup.Slot, error) { return set.FreshIn(ctx, nil) }

// FreshIn is Fresh for main's log and the logs of the named shards. A nil list, or a name that no shard has,
// selects all logs.
//
// Main's read index comes first, because main's log says which other logs exist: see ReadTargets of
// placement.Directory.
func (set *Set) FreshIn(ctx context.Context, logs []string) (paxosgroup.Slot, error) {
	index, err := set.main.group.ReadIndex(ctx)
	if err != nil {
		return 0, err
	}
	set.main.hasten(index)
	var targets []placement.ReadTarget[*Shard]
	var all bool
	err = set.mu.Await(ctx, func() bool {
		targets = set.Directory().ReadTargets(index)
		all = logs == nil || slices.ContainsFunc(logs, func(name string) bool { return set.named(name) == nil })
		return targets != nil
	})
	if err != nil {
		return 0, fmt.Errorf("this region has not learned the log up to slot %d, where commits are acknowledged: %w", index, err)
	}
	targets = slices.DeleteFunc(targets, func(t placement.ReadTarget[*Shard]) bool {
		return !all && t.Log != set.main && !slices.Contains(logs, t.Log.name)
	})
	g, asking := errgroup.WithContext(ctx)
	for i := 1; i < len(targets); i++ {
		t := &targets[i]
		g.Go(func() (err error) {
			if t.Slot, err = t.Log.group.ReadIndex(asking); err != nil {
				return fmt.Errorf("shard %s: %w", t.Log.name, err)
			}
			t.Log.hasten(t.Slot)
			return nil
		})
	}
	set.main.hasten(targets[0].Slot)
	if err := g.Wait(); err != nil {
		return 0, err
	}
	// All targets must be reached at the same moment, because the database may be replaced by an older image meanwhile.
	var behind placement.ReadTarget[*Shard]
	var applied paxosgroup.Slot
	err = set.mu.Await(ctx, func() bool {
		i := slices.IndexFunc(targets, func(t placement.ReadTarget[*Shard]) bool {
			return !t.Reached() || t.Log.session == nil || set.database.Divergence() != ""
		})
		if i >= 0 {
			behind, applied = targets[i], targets[i].Log.role.applied
		}
		return i < 0
	})
	if err != nil {
		err = fmt.Errorf("this region has applied slot %d, but commits are acknowledged up to slot %d: %w", applied, behind.Slot, err)
		if behind.Log != set.main {
			err = fmt.Errorf("shard %s: %w", behind.Log.name, err)
		}
		return 0, err
	}
	return index, nil
}

// hasten has replay apply everything up to a slot without pausing between batches.
func (s *Shard) hasten(slot paxosgroup.Slot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.role.asked = max(s.role.asked, slot)
	s.mu.Notify()
}

// AwaitAcknowledged returns when this region has applied every commit of the shard's log that was acknowledged
// before the call. Unlike Fresh it does not depend on other logs.
func (s *Shard) AwaitAcknowledged(ctx context.Context) error {
	index, err := s.group.ReadIndex(ctx)
	if err == nil {
		s.hasten(index)
		err = s.mu.Await(ctx, func() bool { return s.role.applied >= index && s.view.learned >= index })
	}
	if err != nil {
		return fmt.Errorf("wait for the acknowledged commits of shard %s: %w", s.name, err)
	}
	return nil
}

// AppliedWhole returns the last applied slot that does not divide a large transaction.
func (s *Shard) AppliedWhole() paxosgroup.Slot {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.view.large.Whole(s.role.applied)
}

// OwnTransactions returns the ids, from xmin on, of this database's effective commits in the slots above after and
// up to through. They count as applied while their sessions may still be in COMMIT.
func (s *Shard) OwnTransactions(after, through paxosgroup.Slot, xmin uint64) []uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.account.Own.Xids(after, through, xmin)
}
