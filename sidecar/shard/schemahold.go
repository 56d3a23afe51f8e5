package shard

import (
	"context"
	"errors"
	"slices"

	"quorate/replication/entry"
	"quorate/replication/replay"
)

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

// holdsSchemaChanges reports whether replay must wait. Clients that would wait for it to write count
// more than an image. The caller holds mu.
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
