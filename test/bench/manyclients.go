package main

import (
	"context"
	"path/filepath"
	"time"

	"quorate/deploy/sandbox"
)

const (
	manyClients = 1000
	// manyBegin is how long so many sessions need for their first transactions:
	// each server process loads the catalogs and the code of the triggers.
	manyBegin = 90 * time.Second
)

// manyClients measures what a thousand clients commit.
func (b *bench) manyClients(ctx context.Context) error {
	both, ours, peer, err := b.startBoth(ctx, filepath.Join(b.dir, "manyclients"), "manyclients", sandbox.WANGlobal, 0)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	defer func(p plan) { b.plan = p }(b.plan)
	b.loadTurns = schedule{warmUp: manyBegin, turn: 10 * time.Second, rounds: 2}
	return b.throughput(ctx, "manyclients", both, insert, manyClients)
}
