package shard

import (
	"context"
	"testing"
	"time"

	"quorate/sidecar/host/config"
)

// Replay rests between batches, unless something waits for it.
func TestRestOfReplay(t *testing.T) {
	rest := func(patience time.Duration, change func(*Shard)) error {
		s := newMain(&config.Config{Region: "r2"})
		s.role.applied = 5
		s.hasten(5)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		go change(s)
		r := &replayer{shard: s, mu: s.mu}
		return r.rest(ctx, time.Hour)
	}
	if err := rest(20*time.Millisecond, func(*Shard) {}); err == nil {
		t.Error("no rest, although nothing waits")
	}
	if err := rest(time.Minute, func(s *Shard) { s.hasten(6) }); err != nil {
		t.Errorf("a read waits: %v", err)
	}
	if err := rest(time.Minute, func(s *Shard) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.view.term.slot = 6
		s.mu.Notify()
	}); err != nil {
		t.Errorf("a term of this region waits: %v", err)
	}
}
