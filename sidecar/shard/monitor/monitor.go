// Package monitor is the one lock that a region and its shards share, and the waits for changes
// of what it guards. There is only one because a confirmation spans all shards.
package monitor

import (
	"context"
	"slices"
	"sync"
)

// Monitor is a mutex with conditions. After a change, call Notify or WakeWatchers while the
// lock is held. The zero value is ready for use.
type Monitor struct {
	mu       sync.Mutex
	waiting  []*condition
	watchers []*Watcher
}

// condition is what one goroutine waits for. Every Notify evaluates it, so that the goroutine
// wakes only when its condition holds: while a region leads, several goroutines wait for rare
// events, and every commit changes something.
type condition struct {
	holds func() bool
	met   chan struct{} // closed when the condition was found to hold
}

// Lock takes the lock.
func (m *Monitor) Lock() { m.mu.Lock() }

// Unlock releases the lock.
func (m *Monitor) Unlock() { m.mu.Unlock() }

// Update calls change under the lock, and then WakeWatchers.
func (m *Monitor) Update(change func()) {
	m.mu.Lock()
	change()
	m.WakeWatchers()
	m.mu.Unlock()
}

// Await returns when ok does, or when ctx ends. ok is called under the lock, also by other
// goroutines, but never after Await has returned.
func (m *Monitor) Await(ctx context.Context, ok func() bool) error {
	m.mu.Lock()
	if ok() {
		m.mu.Unlock()
		return nil
	}
	c := &condition{holds: ok, met: make(chan struct{})}
	m.waiting = append(m.waiting, c)
	m.mu.Unlock()
	select {
	case <-c.met:
		return nil
	case <-ctx.Done():
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.Index(m.waiting, c)
	if i < 0 {
		return nil // the condition came true in the last moment
	}
	m.waiting = slices.Delete(m.waiting, i, i+1)
	return ctx.Err()
}

// Notify wakes the goroutines in Await whose condition holds. The caller holds the lock.
func (m *Monitor) Notify() {
	m.waiting = slices.DeleteFunc(m.waiting, func(c *condition) bool {
		if !c.holds() {
			return false
		}
		close(c.met)
		return true
	})
}

// WakeWatchers is Notify after a change that may move a shard to another role: it also wakes
// the watchers. The caller holds the lock.
func (m *Monitor) WakeWatchers() {
	for _, w := range m.watchers {
		if !w.changed() {
			continue
		}
		select {
		case w.woken <- struct{}{}:
		default:
		}
	}
	m.Notify()
}

// Watcher wakes one goroutine when the state that it depends on has changed. There may be
// hundreds, one for each shard, and hundreds of changes a second when a region is lost.
type Watcher struct {
	changed func() bool
	woken   chan struct{}
}

// Woken holds a token after a change.
func (w *Watcher) Woken() <-chan struct{} { return w.woken }

// Watch adds a watcher. Each WakeWatchers calls changed under the lock.
func (m *Monitor) Watch(changed func() bool) *Watcher {
	w := &Watcher{changed: changed, woken: make(chan struct{}, 1)}
	m.mu.Lock()
	m.watchers = append(m.watchers, w)
	m.mu.Unlock()
	return w
}

// Unwatch removes a watcher.
func (m *Monitor) Unwatch(w *Watcher) {
	m.mu.Lock()
	m.watchers = slices.DeleteFunc(m.watchers, func(other *Watcher) bool { return other == w })
	m.mu.Unlock()
}
