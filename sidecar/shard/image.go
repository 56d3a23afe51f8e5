package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shard/seeding"
)

// ImageSlot returns the slot of the shard's log that describes the database while replay rests. The caller holds
// mu.
//
// The log after that slot must include a large transaction in flight from its first fragment on. Fragments write
// nothing, and applying sequence marks between them twice does no harm, so an earlier slot describes the database
// as well. The beginning of such a transaction is known only for the part of the log that was learned.
func (s *Shard) ImageSlot() (paxosgroup.Slot, error) {
	if s.role.conflict != "" { // seen since the export began
		return 0, UnlikeLog(s.role.conflict)
	}
	if s.session == nil {
		return 0, ErrNotSettled
	}
	// role.applied counts entries that were read together only when the last of them is applied.
	slot := max(s.role.applied, paxosgroup.Slot(s.session.replays.Applied()))
	if !s.session.databases.Complete() || s.session.replays.Beyond(uint64(slot)) {
		return 0, ErrNotSettled
	}
	if slot > s.view.learned {
		return 0, fmt.Errorf("the log of shard %s has not arrived here up to slot %d, where the database is", s.name, slot)
	}
	return s.view.large.Whole(slot), nil
}

// Whole returns the last slot up to the given one that divides no large transaction. The caller holds mu.
func (s *Shard) Whole(slot paxosgroup.Slot) paxosgroup.Slot { return s.view.large.Whole(slot) }

func UnlikeLog(conflict string) error {
	return errors.New("this region's database does not match the log: " + conflict)
}

// PauseReplay waits for the current batches of shards, and keeps the next ones from beginning
// until release is called.
func (set *Set) PauseReplay(ctx context.Context, shards []*Shard) (release func(), err error) {
	var stopped []*Shard
	release = func() {
		for _, s := range stopped {
			s.UnlockApplying()
		}
	}
	for _, s := range shards { // always in the same order
		if err := s.LockApplying(ctx); err != nil {
			release()
			return nil, err
		}
		stopped = append(stopped, s)
		s.abandonRunning("an image is taken")
	}
	return release, nil
}

// abandonRunning rolls back the transactions that replay applies while they run, because an image could wait for them.
func (s *Shard) abandonRunning(why string) {
	if se := s.Snapshot().Session; se != nil {
		se.replays.AbandonRunning(why)
	}
}

// WantedImage is an image that should be loaded.
type WantedImage struct {
	Shard *Shard          // the shard whose replay has stopped
	Above paxosgroup.Slot // the image must include all entries up to this slot of its log
	Asked bool            // an operator wants it, even if replay has not stopped
}

// Needed reports whether the image is still needed. The caller holds mu.
func (w *WantedImage) Needed() bool {
	return w.Asked || w.Shard.stops.halt.Stop != nil && w.Shard.stops.halt.Stop.Slot == w.Above
}

// InMain returns the slot of main's log that the image must include.
func (w *WantedImage) InMain() paxosgroup.Slot {
	if w.Shard.IsMain() {
		return w.Above
	}
	return w.Shard.set.main.group.Status().Base
}

// IncludedIn reports whether an image goes as far as is wanted.
func (w *WantedImage) IncludedIn(l *seeding.Image) bool {
	bases, err := l.Bases()
	return err == nil && bases[w.Shard.groupID].Slot >= w.Above
}

// Claim keeps replay from applying anything more, because the image is about to replace the database.
// It reports false, and changes nothing, if the image is no longer needed.
func (w *WantedImage) Claim(ctx context.Context) (claimed bool, err error) {
	s := w.Shard
	if err := s.LockApplying(ctx); err != nil {
		return false, err
	}
	defer s.UnlockApplying()
	s.mu.Update(func() {
		claimed = w.Needed()
		s.stops.halt.replaced = claimed
	})
	return claimed, nil
}

// LeaderImageSlot returns the slot that describes the database at a position of its WAL, in a shard
// that this region leads. All commits up to there are effective. The caller holds mu.
func (s *Shard) LeaderImageSlot(point entry.LSN) paxosgroup.Slot {
	own, _ := s.account.Own.SlotAt(point)
	return max(s.view.term.slot, own)
}

// heldForImage is in the health of a region whose replay waits for an image.
const heldForImage = "replay waits at a schema change until this region has sent an image"

// errHeld says that a batch was not begun, because it would void an image.
var errHeld = errors.New(heldForImage)

// HoldSchemaChanges has replay wait before the next schema change or TRUNCATE, until release is called.
// Unlike a wait for a lock, that makes no reader wait. A batch that has begun is not held.
func (set *Set) HoldSchemaChanges() (release func()) {
	set.mu.Update(func() { set.schemaHolds++ })
	return func() { set.mu.Update(func() { set.schemaHolds-- }) }
}

// holdsSchemaChanges reports whether replay must wait. It need not if writers would wait for it, because they
// matter more than an image. The caller holds mu.
func (s *Shard) holdsSchemaChanges() bool {
	if s.set.schemaHolds == 0 || slices.Contains(s.cfg.Current().RemoteApplyRegions, s.cfg.Region) {
		return false
	}
	dir := s.set.Directory()
	return !dir.WritersWait(s, dir.MainAwaited())
}

// awaitRelease returns when replay need not wait any more.
func (s *Shard) awaitRelease(ctx context.Context) error {
	s.log.Info(heldForImage)
	s.mu.Update(func() { s.role.held = true })
	defer s.mu.Update(func() { s.role.held = false })
	return s.mu.Await(ctx, func() bool { return !s.holdsSchemaChanges() })
}

// changesSchema reports whether a transaction can change what an older snapshot sees. One that cannot be
// read is left to replay, which says why.
func changesSchema(tx replay.Transaction) bool {
	reader, found := entry.NewReader(entry.NewRelationCache()), errors.New("found")
	search := func(body []byte) error {
		reader.Feed(body)
		for {
			c, more, err := reader.Next()
			if err != nil || !more {
				return err
			}
			if c.ChangesSchema() {
				return found
			}
		}
	}
	switch tx.Payload.Type {
	case entry.TypeTransaction:
		return search(tx.Payload.Body) == found
	case entry.TypeCommit:
		return errors.Is(tx.Fragments(search), found)
	}
	return false
}
