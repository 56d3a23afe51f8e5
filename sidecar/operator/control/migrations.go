package control

import (
	"context"
	"fmt"
	"sync"
	"time"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
)

// A migration folds a shard, changes its schema, and unfolds it. The region that leads main
// keeps others from moving the shard meanwhile. It does so in memory: a migration repeats
// its claim, also to the next leader of main, and one whose process was killed loses it.

// migrations are the claims to shards, by the shard's name.
type migrations struct {
	mu     sync.Mutex
	claims map[string]migration
}

type migration struct {
	id, by       string
	since, until time.Time
}

// claim gives the shard to a migration, or says what that has to wait for. taken is when all
// claims that the previous leader knew were repeated or have ended: a new one waits for it.
func (m *migrations) claim(shard string, r *sidecarpb.PlaceRequest, taken, now time.Time) (busy string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if busy := m.busyLocked(shard, r.Migration, now); busy != "" {
		return busy
	}
	c := m.claims[shard]
	if c.id != r.Migration {
		if !r.MigrationAgain && now.Before(taken) {
			return fmt.Sprintf("main has a new leader: a migration that was running has %v to say so", taken.Sub(now).Round(time.Second))
		}
		c = migration{id: r.Migration, by: r.MigrationBy, since: now}
	}
	c.until = now.Add(admin.ClaimLasts)
	m.claims[shard] = c
	return ""
}

func (m *migrations) release(shard, id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.claims[shard].id == id {
		delete(m.claims, shard)
	}
}

// busy says who keeps a migration, or a command that belongs to none, from moving a shard.
func (m *migrations) busy(shard, id string, now time.Time) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.busyLocked(shard, id, now)
}

func (m *migrations) busyLocked(shard, id string, now time.Time) string {
	c, ok := m.claims[shard]
	if !ok || c.id == id || !now.Before(c.until) {
		return ""
	}
	return fmt.Sprintf("%s has been migrating it for %v", c.by, now.Sub(c.since).Round(time.Second))
}

// claim is the step of a migration that wants to move a shard, or goes on doing so.
func (p *Placer) claim(ctx context.Context, x *shard.Shard, r *sidecarpb.PlaceRequest) (*sidecarpb.PlaceReply, error) {
	if !r.MigrationAgain { // let a command end that has begun to move the shard
		if err := p.lockMoving(ctx, x, time.Second); err != nil {
			return &sidecarpb.PlaceReply{Busy: err.Error()}, nil
		}
		defer p.unlockMoving(x)
	}
	taken := time.Time{}
	if placed := x.Snapshot().Placement; !placed.MayOpen() { // else no migration is past its first step
		taken = p.main.Snapshot().OpenSince
		if taken.Before(p.begun) {
			taken = p.begun
		}
		taken = taken.Add(admin.ClaimLasts)
	}
	return &sidecarpb.PlaceReply{Busy: p.migrations.claim(x.Name(), r, taken, time.Now())}, nil
}

// movedWithin bounds how long a command waits for another that moves the same shard.
const movedWithin = 30 * time.Second

// lockMoving keeps other commands from moving a shard between logs.
func (p *Placer) lockMoving(ctx context.Context, s *shard.Shard, within time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	select {
	case p.movingToken(s) <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("another command is folding or unfolding shard %s", s.Name())
	}
}

func (p *Placer) unlockMoving(s *shard.Shard) { <-p.movingToken(s) }

func (p *Placer) movingToken(s *shard.Shard) chan struct{} {
	token, _ := p.moving.LoadOrStore(s, make(chan struct{}, 1))
	return token.(chan struct{})
}
