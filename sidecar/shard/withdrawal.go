package shard

import (
	"context"
	"time"

	"quorate/sidecar/cluster/role"
)

// withdrawalLook is how often a former leader that hears of no leader looks whether it should turn drivers away.
const withdrawalLook = 500 * time.Millisecond

// withdrawal makes a former leader read-only by default, so that drivers with a list of hosts pass it over. Settling
// does that too, but a region that was removed or replaced never learns the term for which it would settle.
// The zero value is that of a region which has just begun to wait.
type withdrawal struct {
	since time.Time // when the region was first seen without a leader
	done  bool
}

// step looks once, while the region waits and knows no leader. again says when to look next; nil: there is no need.
func (w *withdrawal) step(ctx context.Context, se *Session, in role.Inputs) (again <-chan time.Time, err error) {
	if w.done || !in.Lineage || !in.MayOpen || se.shard.others == nil {
		return nil, nil
	}
	if w.since.IsZero() {
		w.since = time.Now()
	}
	// Behind an open fence commits wait for a majority, which may return. A closed one refuses them anyway.
	if time.Since(w.since) < withdrawalLook || in.Open && !se.shard.others.Supplanted() {
		return time.After(withdrawalLook), nil
	}
	w.done = true
	return nil, se.conn.SetReadOnlyDefault(ctx, se, true)
}
