package verdict

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
)

// The texts of all errors of Await can follow "the outcome is not known: ".
var (
	// ErrStillLeads says that there is no verdict, because the server of the lost region may still commit.
	// A later call may have one.
	ErrStillLeads = errors.New("the region that ran the session still leads, or leads again")

	errTruncated = errors.New("the log was truncated after the transaction began")
	errPlacement = errors.New("a shard was created, changed, folded or unfolded after the transaction began")
	errRecovered = errors.New("the cluster was recovered after the transaction began")
	errTooOld    = errors.New("the log has grown too much since the transaction began")
)

// Log is the part of a consensus group that a Judge uses: see runner.Group.
type Log interface {
	ReadIndex(context.Context) (paxosgroup.Slot, error)
	Chosen() (paxosgroup.Slot, <-chan struct{})
	BaseAt(paxosgroup.Slot) (paxosgroup.Base, error)
	Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error)
	Status() paxosgroup.Status
}

// Position is a chosen slot of a log.
type Position struct {
	Log  Log
	Slot paxosgroup.Slot
}

// Judge finds out from this region's logs which transactions of a session took effect before its leader was lost.
// One Judge serves all sessions. The zero value is ready for use, but Mark returns nil until the first Advance.
type Judge struct {
	mark    atomic.Pointer[Mark]
	readers map[Log]*reader // only Advance uses it
}

// Mark is a position in every log, up to which all slots are chosen. It never changes.
type Mark struct {
	judge   *Judge
	readers []*reader
	slots   []paxosgroup.Slot
}

// Mark returns a recent mark; nil before the first Advance. It neither allocates nor locks.
func (j *Judge) Mark() *Mark { return j.mark.Load() }

// Advance sets the mark. It takes main's log, and those of all shards that are apart as of
// main's position. One goroutine calls it.
func (j *Judge) Advance(positions []Position) {
	if j.readers == nil {
		j.readers = map[Log]*reader{}
	}
	m := &Mark{judge: j}
	for _, p := range positions {
		if j.readers[p.Log] == nil {
			j.readers[p.Log] = newReader(p.Log)
		}
		m.readers, m.slots = append(m.readers, j.readers[p.Log]), append(m.slots, p.Slot)
	}
	j.mark.Store(m)
}

// Await returns what the logs have after a mark, once no further entry can take effect that the region
// lost has made for a session which exists now. While no leader is confirmed it waits until ctx ends.
// It returns ErrStillLeads as soon as that region is confirmed as the leader of a log.
func (j *Judge) Await(ctx context.Context, from *Mark, lost string) (*Findings, error) {
	if from == nil || from.judge != j { // a recovery replaces all parts of the sidecar
		return nil, errRecovered
	}
	excerpts := make([][]excerpt, len(from.readers))
	g, ctx := errgroup.WithContext(ctx)
	for i, r := range from.readers {
		g.Go(func() error {
			end, err := r.barrier.await(ctx)
			if err != nil {
				return fmt.Errorf("no other region was confirmed as the leader: %w", err)
			}
			if end.leader == lost {
				return ErrStillLeads
			}
			excerpts[i], err = r.between(ctx, from.slots[i], end.slot)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return &Findings{lost: lost, excerpts: slices.Concat(excerpts...)}, nil
}
