package runner

import (
	"container/heap"
	"crypto/rand"
	"encoding/binary"
	"fmt"

	"quorate/paxosgroup"
)

// drawLife returns a random number that identifies this process.
func drawLife() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails
	return binary.LittleEndian.Uint64(b[:])
}

// share lets the beats of all groups replace heartbeats of this one. The transport
// identifies a process by its replicas' id, so all groups must have the same.
func (e *Engine) share(g *EngineGroup) error {
	if e.cfg.Life == 0 {
		return nil
	}
	id := g.core.ID()
	if e.beats == nil {
		e.beats = paxosgroup.NewBeats(id, e.cfg.Life, beatInterval(g.beat, g.leaseDuration()))
		if e.tickAt != 0 {
			e.beats.Align(e.tickAt)
		}
	}
	if first := e.order[0].core.ID(); first != id {
		return fmt.Errorf("runner: group %d is to be run by replica %d in the process of replica %d", g.id, id, first)
	}
	g.core.Share(e.beats)
	return nil
}

// beat sends the beats that are due.
func (e *Engine) beat(now paxosgroup.Instant) {
	if e.beats == nil {
		return
	}
	if out := e.beats.Tick(now); len(out) > 0 {
		e.cfg.Transport.Send(0, out)
	}
	e.woken(now)
}

// gather moves the deadlines of idle groups to those of beats.
func (e *Engine) gather(now, deadline paxosgroup.Instant) paxosgroup.Instant {
	if e.beats == nil {
		return deadline
	}
	return e.beats.Gather(now, deadline)
}

// woken asks all groups for their deadlines again after rare events that may have
// brought them closer. Later deadlines need no such check, because a group that is
// ticked too early says when it is due.
func (e *Engine) woken(now paxosgroup.Instant) {
	if e.beats == nil || !e.beats.Woken() {
		return
	}
	for _, g := range e.order {
		if g.failure != nil {
			continue
		}
		if at := e.gather(now, g.core.NextDeadline()); !g.dirty && at < g.deadline {
			g.deadline = at
			heap.Fix(&e.due, g.heapIndex)
		}
	}
}
