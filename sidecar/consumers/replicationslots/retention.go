package replicationslots

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/paxosgroup"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// The states of a slot.
const (
	stateOK       = "ok"
	stateCreating = "creating"
	stateWaiting  = "waiting" // for the region whose OIDs its consumer knows
	stateAtRisk   = "at risk" // it keeps more than half of the log's budget
	stateLost     = "lost"
)

// report is a slot as operators see it.
type report struct {
	use
	state  string
	behind uint64 // entries of the log
	kept   int64  // bytes of this region's logs
}

// need is a slot of a log after which a consumer will read it.
type need struct {
	log   *shard.Shard
	after paxosgroup.Slot
}

// needsOf lists the logs that a slot's consumer has yet to read.
func (s *Service) needsOf(r *registry, slot *Slot) (needs []need) {
	main, own := r.Shards[slot.Shard].needs(slot.Confirmed)
	if main != unbounded {
		needs = append(needs, need{s.main, main})
	}
	if of, err := s.cfg.Shards.Find(slot.Shard); err == nil && own != unbounded {
		needs = append(needs, need{of, own})
	}
	return needs
}

// consumed is a shardlog.Consumer. It goes by the recorded positions, from which the next leader continues.
func (s *Service) consumed(log string) (holds shardlog.List) {
	r := s.journal.cached()
	for _, u := range s.uses.list(r) {
		slot := u.slot
		if recorded, ok := r.find(slot.id()); ok && !u.temporary {
			slot = recorded
		}
		switch main, _ := r.Shards[slot.Shard].needs(slot.Confirmed); {
		case u.creating || s.lost(&slot): // the snapshot holds the logs
		case log == admin.MainShard:
			holds = append(holds, shardlog.Hold{Kind: shardlog.ReplicationSlot, Name: slot.Name, After: main})
		case log == slot.Shard: // also while it is folded, because it goes on from there
			holds = append(holds, shardlog.Hold{Kind: shardlog.ReplicationSlot, Name: slot.Name, After: slot.Confirmed.Own})
		}
	}
	return holds
}

// endOf returns the position after all that this region's database has of a shard; zero while the shard moves.
func (s *Service) endOf(shardName string) (position, error) {
	of, err := s.cfg.Shards.Find(shardName)
	if err != nil {
		return position{}, err
	}
	// If the shard moves meanwhile, the result must not go beyond the move.
	inMain, inOwn := s.main.AppliedWhole(), of.AppliedWhole()
	switch placed := of.Snapshot().Placement.Record; {
	case !placed.Apart && inOwn < placed.After, inMain < placed.Decided:
		return position{}, nil
	case !placed.Apart:
		return beginningOf(placed).at(inMain), nil
	case placed.Closed:
		return beginningOf(placed).at(min(inOwn, placed.Gate)), nil
	default:
		return position{Main: placed.Decided, Own: inOwn, Apart: true}, nil
	}
}

// reports describes all slots. Only the leader knows their consumers.
func (s *Service) reports(r *registry) (reports []report) {
	for _, u := range s.uses.list(r) {
		one := report{use: u, state: stateOK}
		switch slot := &u.slot; {
		case u.creating:
			one.state = stateCreating
		case s.lost(slot) || s.stranded(slot):
			one.state = stateLost
		default:
			if end, err := s.endOf(slot.Shard); err == nil {
				one.behind = end.number() - min(end.number(), slot.Confirmed.number())
			}
			if slot.ByNumber && s.main.Group().Status().Judge.Incarnation != slot.Incarnation {
				one.state = stateWaiting
			}
			for _, n := range s.needsOf(r, slot) {
				kept := n.log.Space().Disk().Kept(n.after)
				if one.kept += kept; kept > n.log.Space().BudgetBytes()/2 {
					one.state = stateAtRisk
				}
			}
		}
		reports = append(reports, one)
	}
	return reports
}

// assess renews what HEALTH and the metrics say. In the leader it records the loss of slots.
func (s *Service) assess(ctx context.Context) error {
	r := s.journal.cached()
	reports := s.reports(r)
	s.assessed.Store(&reports)
	if len(reports) == 0 || !s.leads() {
		return nil
	}
	if err := s.dropOrphans(ctx); err != nil {
		return err
	}
	for _, one := range reports {
		if one.creating || one.temporary || s.lost(&one.slot) || !s.stranded(&one.slot) && !s.truncatedEverywhere(ctx, r, &one.slot) {
			continue
		}
		if _, err := s.change(ctx, func(*registry) (*record, error) { return &record{Lose: one.slot.id()}, nil }); err != nil {
			return err
		}
		one.slot.Lost = true
		why := s.readable(&one.slot)
		if one.holder != nil {
			one.holder.end(why)
		}
		s.cfg.Logger.Error("replication slot lost: drop the slot and copy the tables again", "replication_slot", one.slot.Name, "role", one.slot.Role, "err", why)
	}
	return nil
}

// stranded reports whether the database whose OIDs a slot's consumer knows is gone: its region has left the cluster,
// or leads with another one.
func (s *Service) stranded(slot *Slot) bool {
	if !slot.ByNumber {
		return false
	}
	now := s.main.Group().Status()
	if now.Judge.Region == slot.Region {
		return now.Judge.Incarnation != slot.Incarnation
	}
	return !slices.ContainsFunc(now.Membership.All(), func(m paxosgroup.Member) bool { return m.Region == slot.Region })
}

// truncatedEverywhere reports whether every member has said that it lacks an entry which a slot needs.
func (s *Service) truncatedEverywhere(ctx context.Context, r *registry, slot *Slot) bool {
	for _, n := range s.needsOf(r, slot) {
		own, after := n.log.Group().Status().Base, n.log.Needs(n.after)
		if own <= after {
			continue
		}
		if after == 0 { // this region may not know where the pieces of a transaction begin, only that it lacks them
			after = min(n.after, own-1)
		}
		if base, err := s.cfg.Remote.LowestBase(ctx, n.log.Name(), n.log.Group()); err == nil && base > after && !s.movedOn(slot) {
			return true
		}
	}
	return false
}

// movedOn reports whether a slot's consumer has confirmed more since.
func (s *Service) movedOn(slot *Slot) (moved bool) {
	s.uses.update(func() {
		u := s.uses.lookUp(s.journal.cached(), slot.Name)
		moved = u == nil || u.slot.Confirmed != slot.Confirmed
	})
	return moved
}

// inState names the slots that were in a state when they were last assessed.
func (s *Service) inState(state string) (names []string) {
	for _, one := range *s.assessed.Load() {
		if one.state == state {
			names = append(names, one.slot.Name)
		}
	}
	return names
}

// reportHealth is a health.Source.
func (s *Service) reportHealth(shard string, _ time.Time, r *health.Report) {
	if shard != admin.MainShard {
		return
	}
	for _, p := range []struct{ state, text, fix string }{
		{stateAtRisk, "replication slot %s keeps more than half of the log's budget, and is lost when the log reaches that (log.max_bytes, or less on a small disk)", "paxosctl slot list # start its consumer, or drop it"},
		{stateLost, "replication slot %s is lost: its consumer must copy the tables again", "paxosctl slot drop %s"},
		{stateWaiting, "replication slot %s waits for the region whose table OIDs its consumer knows", "paxosctl slot list"},
	} {
		names := s.inState(p.state)
		if len(names) == 0 {
			continue
		}
		text := fmt.Sprintf(p.text, names[0])
		if len(names) > 1 {
			text += fmt.Sprintf(" (and %d more)", len(names)-1)
		}
		r.Add(health.ReplicationSlots, health.Of(text, strings.Replace(p.fix, "%s", names[0], 1)))
	}
}

func (s *Service) exportMetrics(registry prometheus.Registerer) {
	auto := promauto.With(registry)
	count := func(state string) func() float64 { return func() float64 { return float64(len(s.inState(state))) } }
	auto.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_replication_slots_at_risk", Help: "Replication slots of the cluster that keep more than half of the log's budget in this region."}, count(stateAtRisk))
	auto.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_replication_slots_lost", Help: "Replication slots of the cluster that can no longer be read."}, count(stateLost))
	auto.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_replication_slots_kept_bytes", Help: "Bytes of this region's log that the slowest replication slot of the cluster keeps."}, func() (most float64) {
		for _, one := range *s.assessed.Load() {
			most = max(most, float64(one.kept))
		}
		return most
	})
}
