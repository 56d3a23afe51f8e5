package routing

import (
	"cmp"
	"context"
	"errors"
	"time"

	"quorate/sidecar/cluster/sidecarpb"
)

// AwaitLeader waits until the region takes writes, or another one leads. stays reports that the
// old leader goes on, or leads again: next is then its new leadership, if it has one. If nothing
// of that happens, next is empty.
func (r *Router) AwaitLeader(ctx context.Context, at Place, to string, old Leadership, stay <-chan struct{}) (next Leadership, stays bool) {
	for {
		shard, _ := r.Leaders.ShardOf(at) // which may have to arrive here
		leader, known, moved := r.Leaders.Get(shard)
		back := leader.Region == old.Region
		again := back && leader.Shard == old.Shard && leader.Ctx != old.Ctx
		switch {
		case !known:
		case leader.Region == to, again:
			if r.awaitWrites(ctx, leader.Region, shard) == nil {
				return leader, again
			}
		case !back:
			return leader, false
		}
		if !again {
			leader = Leadership{}
		}
		pause := time.NewTimer(retryPause)
		select {
		case <-moved:
		case <-pause.C:
		case <-stay:
			if back {
				return leader, true
			}
			stay = nil // the next transfer has begun
		case <-ctx.Done():
			return leader, back
		}
		pause.Stop()
	}
}

// awaitWrites returns nil when the region takes writes of a shard. All sessions that are moved
// wait for the same.
func (r *Router) awaitWrites(ctx context.Context, region, shard string) error {
	refused, err := r.writable.Get(ctx, region+" "+shard, time.Now(), func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.LeaderWait)
		defer cancel()
		return r.askWrites(ctx, region, shard)
	})
	return cmp.Or(err, refused)
}

func (r *Router) askWrites(ctx context.Context, region, shard string) error {
	if region == r.Region {
		return r.Local.AwaitWritable(ctx, shard)
	}
	conn, err := r.Dial(region)
	if err == nil {
		_, err = sidecarpb.NewGatewayClient(conn).AwaitWrites(ctx, &sidecarpb.AwaitWritesRequest{Shard: shard})
	}
	return err
}

// ErrStillLeads says that a region which has lost a session takes others.
var ErrStillLeads = errors.New("its region goes on leading")

// AwaitSuccessor returns nil when another region leads. If the lost one still takes sessions, the session
// has ended for a reason of its own, such as pg_terminate_backend, and must stay so.
func (r *Router) AwaitSuccessor(ctx context.Context, lost Leadership, o Request) error {
	for since := time.Now(); lost.Ctx.Err() == nil; since = time.Now() {
		takes, _ := r.probes.Get(ctx, lost.Region+" "+lost.Shard, since, func() bool {
			a, err := r.beginLeaderLogin(context.WithoutCancel(ctx), lost, o)
			if err == nil {
				a.Close()
			}
			return err == nil
		})
		if takes {
			return ErrStillLeads
		}
		select {
		case <-lost.Ctx.Done():
		case <-time.After(retryPause):
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return ctx.Err()
			}
			return errors.New("no other region took over in time")
		}
	}
	return nil
}
