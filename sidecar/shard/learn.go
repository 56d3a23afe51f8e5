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

// logView is what one incarnation has learned from the log. The zero value stands for
// an empty log.
type logView struct {
	learned     paxosgroup.Slot
	term        termInfo           // the current effective term
	lastForeign paxosgroup.Ballot  // term of the last effective opening by another incarnation
	ground      cluster.Checkpoint // what was known at the slot where the log begins
	foreign     []foreignTerm      // effective openings by other incarnations after ground
	large       shardlog.Spans     // large transactions after ground
	runs        shardlog.Runs      // transactions with pieces after ground
	sending     sending
	skipped     paxosgroup.Slot // the slot of the last skippedMark
	chosenAt    slotTimes       // when slots were chosen here, to express lag as a time
	undated     paxosgroup.Slot // up to here, chosenAt only knows when the slots were read from the log

	openedAt map[string]time.Time // see Set.Opened

	departed uint64 // see Set.Returned
}

// termInfo is the current term.
type termInfo struct {
	ballot      paxosgroup.Ballot
	region      string
	incarnation paxosgroup.Incarnation
	slot        paxosgroup.Slot // slot of its opening entry
	number      uint64          // number of the last effective entry
}

// learnOne processes one entry. The caller holds mu.
func (s *Shard) learnOne(d *shardlog.Entry) {
	s.view.learned = d.Slot
	if d.Verdict != paxosgroup.Effective {
		return
	}
	s.view.runs.Learn(&d.Delivered, &d.Payload)
	switch d.Entry.Kind {
	case paxosgroup.KindOpening:
		s.view.sending = sending{}
		s.view.large.Finish(d.Slot) // an unfinished large transaction of another term is void
		s.noteOpening(d.Entry.Incarnation)
		s.view.term = termInfo{ballot: d.Entry.Term, region: d.Entry.Region, incarnation: d.Entry.Incarnation, slot: d.Slot}
		if s.view.openedAt == nil {
			s.view.openedAt = map[string]time.Time{}
		}
		s.view.openedAt[d.Entry.Region] = time.Now()
		if d.Entry.Incarnation != s.database.Incarnation() {
			s.view.lastForeign = d.Entry.Term
			s.view.foreign = append(s.view.foreign, foreignTerm{d.Slot, d.Entry.Term})
			s.stopProposing()
		} else {
			s.set.waits.recorder.TermOpened(time.Now())
		}
		s.mu.WakeWatchers()
	case paxosgroup.KindData:
		s.view.term.number = d.Entry.Number
		p := &d.Payload
		switch {
		case p.Type == entry.TypeFragment && p.Fragment == 1:
			s.view.large.Begin(d.Slot)
		case p.Type == entry.TypeCommit:
			s.view.large.Finish(d.Slot)
		}
		if p.Type == entry.TypePlacement {
			s.set.learnPlacement(d.Slot, p.Placement)
			return
		}
		if d.Entry.Incarnation == s.database.Incarnation() {
			s.view.sending.learn(d.Slot, p)
		}
		if p.Type.IsRecord() || p.Type.IsRunning() {
			return
		}
		if p.Type == entry.TypeMarks {
			s.learnSkipped(d.Slot, p.Marks)
			if m := s.set.marks[p.Header.Database]; m != nil && m.Tracker != nil && d.Entry.Incarnation == s.database.Incarnation() {
				m.Tracker.Chosen(p.Marks)
			}
			return
		}
		if p.Type != entry.TypeFragment {
			s.set.transactionIDs().Committed(p.Header.Xid)
			s.commits.recent.Chosen(&d.Delivered, p.Header, time.Now())
		}
		if d.Entry.Incarnation != s.database.Incarnation() || p.Type == entry.TypeFragment {
			return
		}
		s.account.Learn(d.Slot, p.Header)
	}
}

// foreignTerm is an effective opening of another incarnation than this one.
type foreignTerm struct {
	slot paxosgroup.Slot
	term paxosgroup.Ballot
}

// Learn reads the log once, in order, until ctx ends: terms, placements, and this incarnation's commits.
func (s *Shard) Learn(ctx context.Context) error {
	s.mu.Lock()
	reader := shardlog.NewReader(s.group, s.view.learned+1)
	s.view.undated = s.group.Status().Chosen
	s.mu.Unlock()
	for {
		batch, err := reader.Next(ctx, shardlog.SmallReadBytes)
		if err != nil {
			return endOf(ctx, fmt.Errorf("learn from slot %d: %w", reader.Position(), err))
		}
		s.mu.Lock()
		for i := range batch {
			s.learnOne(&batch[i])
		}
		s.view.chosenAt.add(reader.Position()-1, time.Now().Add(-s.unreceived(reader.Position()-2)))
		s.database.Confirm()
		s.mu.Notify()
		s.mu.Unlock()
	}
}

// BehindEvery is the interval between checks whether the other regions have truncated
// entries that this one still needs.
const BehindEvery = 500 * time.Millisecond

// witnessed is what a region without a database knows of the placements.
type witnessed struct {
	learned     paxosgroup.Slot // main's log was read up to here
	knowsShards bool            // the shards that were made before the log's beginning are known too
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

// learnShards takes in the secondary shards that another region knows: the witness's log of main may begin after
// the entries that made them. It reports whether a region has answered. Only regions with a database are asked,
// because the others may have the same gap.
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

// learnPlacements reads main's log for the entries about other shards, in a region without a database, which
// learns nothing else from it.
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
