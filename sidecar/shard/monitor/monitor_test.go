package monitor

import (
	"testing"
)

// A turn wakes those for whom something has changed, and is not lost while they work.
func TestTurnsWakeTheirShard(t *testing.T) {
	var m Monitor
	var open [2]bool // of two shards
	woken := func(w *Watcher) bool {
		select {
		case <-w.woken:
			return true
		default:
			return false
		}
	}
	var seen [2]bool
	euTurns := m.Watch(func() bool { return open[0] != seen[0] })
	usTurns := m.Watch(func() bool { return open[1] != seen[1] })
	m.Update(func() { open[0] = true })
	m.Update(func() {})
	if !woken(euTurns) || woken(usTurns) {
		t.Error("not the shard that opened was woken, or another one too")
	}
	seen[0] = true
	m.Update(func() {})
	if woken(euTurns) {
		t.Error("a shard was woken for what it had seen")
	}
	m.Unwatch(euTurns)
	m.Update(func() { open[0] = false })
	if woken(euTurns) || len(m.watchers) != 1 {
		t.Error("a shard was woken after its end")
	}
}
