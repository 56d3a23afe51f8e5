package shard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// BehindEvery is the interval between checks whether the other regions have truncated
// entries that this one still needs.
const BehindEvery = 500 * time.Millisecond

// witnessed is what a region without a database knows of the placements.
type witnessed struct {
	learned     paxosgroup.Slot // main's log was read up to here
	knowsShards bool            // also those from before its beginning
}

// witness runs a region without a database, also a gateway. The group votes and keeps the log by
// itself. What remains is to restart the log where the others' logs begin, if they no
// longer have what this region needs.
func (s *Shard) witness(ctx context.Context) error {
	s.group.SetElectable(false)
	s.mu.Update(s.becomeWitness)
	told, knowsShards := "", false
	for looks := 0; ; looks++ {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(BehindEvery):
		}
		if looks%int(TruncateEvery/BehindEvery) == 0 {
			if err := s.trimWitness(ctx); err != nil && ctx.Err() == nil && err.Error() != told {
				told = err.Error()
				s.log.Warn("cannot truncate the log, retrying", "err", err)
			}
		}
		if s.IsMain() && !knowsShards {
			knowsShards = s.learnShards(ctx)
			s.mu.Update(func() { s.set.witnessed.knowsShards = knowsShards })
		}
		if !s.group.NeedsSnapshot() {
			continue
		}
		st := s.group.Status()
		base, err := seeding.WitnessBase(ctx, s.cfg, st.Membership, s.others.Clients(), s.set.clusterID, s.name, st.Chosen+1)
		if err != nil {
			s.set.health.Set(health.OutOfService, health.Of("the other regions have truncated the entries this "+s.cfg.Own().Kind+" needs: "+err.Error(),
				health.CheckServer).In(health.AwayTooLong))
			continue
		}
		if s.IsMain() {
			knowsShards = false
			s.mu.Update(func() { s.set.witnessed.knowsShards = false })
		}
		if err := s.group.Restart(ctx, base); err != nil {
			return endOf(ctx, err)
		}
		s.set.health.Clear(health.OutOfService)
		s.log.Info(s.cfg.Own().Kind+" was too far behind: log restarted where the other regions' logs begin", "slot", base.Slot)
	}
}

// learnShards takes in the secondary shards that another region knows: the witness's log of
// main may begin after the entries that made them. It reports whether one has answered. Only regions
// with a database are asked, because the others may have the same gap.
func (s *Shard) learnShards(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for _, r := range s.cfg.Current().Regions {
		if r.Name == s.cfg.Region || !r.HasDatabase() {
			continue
		}
		conn, err := s.others.Conn(r.Name)
		if err != nil {
			continue
		}
		reply, err := sidecarpb.NewShardsClient(conn).Begins(ctx, &sidecarpb.ShardBeginsRequest{ClusterId: s.set.clusterID})
		if err != nil {
			continue // it is down, or runs a version that does not know the question
		}
		for _, b := range reply.Shards {
			var record cluster.ShardRecord
			if err := json.Unmarshal(b.Record, &record); err != nil {
				s.log.Warn("a region's record of a shard cannot be read", "peer_region", r.Name, "err", err)
				return false
			}
			s.set.Adopt(record)
		}
		return true
	}
	return false
}

// learnPlacements reads main's log for what concerns other shards, in a region without a
// database, which learns nothing else from it.
func (set *Set) learnPlacements(ctx context.Context) error {
	reader := shardlog.NewReader(set.main.group, set.main.group.Status().Base+1)
	for {
		batch, err := reader.Next(ctx, shardlog.SmallReadBytes)
		if cut, ok := errors.AsType[*shardlog.TruncatedError](err); ok {
			reader = shardlog.NewReader(set.main.group, cut.Base+1)
			continue
		}
		if err != nil {
			return endOf(ctx, fmt.Errorf("learn from slot %d: %w", reader.Position(), err))
		}
		set.mu.Lock()
		for i := range batch {
			if e := &batch[i]; e.IsData() && e.Payload.Type == entry.TypePlacement {
				set.learnPlacement(e.Slot, e.Payload.Placement)
			}
		}
		set.witnessed.learned = reader.Position() - 1
		set.mu.Notify()
		set.mu.Unlock()
	}
}
