package replicationslots

import (
	"context"
	"fmt"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/walsend"
	"quorate/sidecar/shard"
	"quorate/tick"
)

// currentWithin bounds the wait for the current position.
const currentWithin = 30 * time.Second

// visibility remembers, for each log, up to which slot new snapshots are known to show this database's own commits.
type visibility struct {
	slots sync.Map // by *shard.Shard, a paxosgroup.Slot. One that is too low only costs time
}

// current returns what pg_current_wal_lsn() means for the slots of a shard. Every commit that was acknowledged
// before the call and every confirmed position is at or below it, and a later snapshot has every commit up to it.
func (s *Service) current(ctx context.Context, shardName string) (walsend.LSN, error) {
	of, err := s.cfg.Shards.Find(shardName)
	if err != nil {
		return 0, err
	}
	waiting, cancel := context.WithTimeout(ctx, currentWithin)
	defer cancel()
	end, err := s.awaitEnd(waiting, of)
	if err == nil {
		err = s.awaitVisible(waiting, s.main, end.Main)
	}
	if err == nil && of != s.main {
		err = s.awaitVisible(waiting, of, end.Own)
	}
	switch {
	case ctx.Err() != nil:
		return 0, context.Cause(ctx)
	case err != nil:
		return 0, refuse(codeCannotConnectNow, "Try again. paxosctl status shows what commits wait for.", "the current position of the log is not known: %v", err)
	}
	return walsend.End(end.number()), nil
}

// awaitEnd returns a position after all acknowledged commits of a shard, when this region has applied them.
func (s *Service) awaitEnd(ctx context.Context, of *shard.Shard) (position, error) {
	for {
		if err := s.main.AwaitAcknowledged(ctx); err != nil {
			return position{}, err
		}
		if of != s.main && of.Snapshot().Placement.Apart {
			if err := of.AwaitAcknowledged(ctx); err != nil {
				return position{}, err
			}
		}
		if end, err := s.endOf(of.Name()); err != nil || end.number() > 0 {
			return end, err
		}
		if tick.Sleep(ctx, movePause) != nil {
			return position{}, fmt.Errorf("%w: %w", errMoving, context.Cause(ctx))
		}
	}
}

// awaitVisible waits until new snapshots show this database's own commits in a log up to a slot. An effective commit
// becomes visible only when its session goes on.
func (s *Service) awaitVisible(ctx context.Context, log *shard.Shard, through paxosgroup.Slot) error {
	known, _ := s.visible.slots.LoadOrStore(log, paxosgroup.Slot(0))
	after := known.(paxosgroup.Slot)
	if after >= through {
		return nil
	}
	xmin, err := queryValue[uint64](ctx, s, "SELECT pg_snapshot_xmin(quorate.own_snapshot())::text::bigint")
	if err != nil {
		return err
	}
	for xids, wait := log.OwnTransactions(after, through, xmin), learnPause; len(xids) > 0; wait = min(2*wait, movePause) {
		xids, err = queryValue[[]uint64](ctx, s, `SELECT array_agg(x) FROM unnest($1::bigint[]) x
			WHERE NOT pg_visible_in_snapshot(x::text::xid8, (SELECT quorate.own_snapshot()))`, xids)
		if err != nil {
			return err
		}
		if len(xids) > 0 && tick.Sleep(ctx, wait) != nil {
			return fmt.Errorf("transaction %d is still waiting in COMMIT", xids[0])
		}
	}
	s.visible.slots.Store(log, through)
	return nil
}
