package shard

import (
	"context"
	"fmt"

	"quorate/paxosgroup"
)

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

// OwnTransactions returns the ids, from xmin on, of this database's effective commits in the slots after one and up
// to another. They count as applied while their sessions may still be in COMMIT.
func (s *Shard) OwnTransactions(after, through paxosgroup.Slot, xmin uint64) []uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.account.Own.Xids(after, through, xmin)
}
