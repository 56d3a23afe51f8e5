package sim

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/paxosgroup/slotlog/simdisk"
	"quorate/replication/entry"
	"quorate/sidecar/operator/recovery/merge"
)

func TestPlanKeepsWhatAnySurvivorAccepted(t *testing.T) {
	from, n, total := *simFrom, seedsOf(40), map[string]int{}
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "sim.seeds" {
			n = *simSeeds
		}
	})
	if *simSeed != 0 {
		from, n = *simSeed, 1
	}
	runSeeds(from, n, func(seed uint64) result {
		p := drawPlan(seed)
		// A survey that found the damage would take it from the checks that expect to.
		p.faults = slices.DeleteFunc(p.faults, func(f fault) bool { return f.kind == "rot" || f.kind == "losedisk" })
		p.watch = watchRecoveries(seed, 40*ms)
		return runPlan(p)
	}, func(seed uint64, r result) bool {
		for k, v := range r.did {
			total[k] += v
		}
		if r.err != nil {
			t.Errorf("seed %d: %v\nreplay: go test ./test/sim -run '^%s$' -sim.seed=%d", seed, r.err, t.Name(), seed)
		}
		return r.err == nil
	})
	wantRecoveries(t, n >= 40, total, "recoveries", "kept beyond the chosen prefix", "ended before an opening", "logs rewritten", "logs restarted", "members unknown to the plan")
}

func TestPlanAcrossShards(t *testing.T) {
	n, total := runShardSeeds(t, seedsOf(12), func(p *shardPlan) {
		p.faults, p.faultEvery, p.faultLasts = []string{"link cut one way"}, 150*ms, 400*ms
		p.stall, p.networkMax, p.queryMax, p.replayRest = 0, 25*ms, ms, 2*ms
		p.watch = watchRecoveries(1, 15*ms)
	})
	wantRecoveries(t, n >= 12, total, "recoveries", "placements kept", "ended before a placement")
}

func wantRecoveries(t *testing.T, enough bool, total map[string]int, kinds ...string) {
	for _, k := range kinds {
		t.Logf("%s: %d", k, total[k])
		if total[k] == 0 && enough && *simCover && !t.Failed() {
			t.Errorf("no run had any %q: the simulator does not exercise it", k)
		}
	}
}

// rehearsal plans recoveries in a running world, and changes nothing in it.
type rehearsal struct {
	w        *world
	rng      *rand.Rand
	did      map[string]int
	scanners map[scanned]*merge.Scanner
}

type scanned struct {
	host  paxosgroup.ReplicaID
	life  int
	group paxosgroup.GroupID
}

func watchRecoveries(seed uint64, every time.Duration) func(*world, map[string]int) {
	return func(w *world, did map[string]int) {
		r := &rehearsal{w: w, rng: rand.New(rand.NewPCG(seed, 0x7ec0)), did: did, scanners: map[scanned]*merge.Scanner{}}
		for at := every; at < chaosFor; at += every {
			w.after(at, func() {
				if err := r.rehearse(); err != nil {
					w.fail("recovery: %w", err)
				}
			})
		}
	}
}

// survivor is a host with the state of its log.
type survivor struct {
	*host
	stored map[paxosgroup.GroupID]paxosgroup.Restored
}

// rehearse recovers with each host alone, and with a few together.
func (r *rehearsal) rehearse() error {
	var all []survivor
	var holders []merge.Holder
	for _, i := range r.rng.Perm(len(r.w.hosts)) {
		h := r.w.hosts[i]
		if h.engine == nil || slices.ContainsFunc(r.w.groups, func(c *groupCheck) bool { return h.log.Lost(c.id) != nil || h.dead(c.id) }) {
			continue
		}
		stored, err := h.log.Stored()
		if err != nil {
			return err
		}
		holder := merge.Holder{Name: fmt.Sprint(h.id), Logs: map[paxosgroup.GroupID]*merge.Log{}, Database: true}
		for g, state := range stored {
			key := scanned{h.id, h.life, g}
			if r.scanners[key] == nil {
				r.scanners[key] = &merge.Scanner{}
			}
			if holder.Logs[g], err = r.scanners[key].Scan(state, h.log.Group(g)); err != nil {
				return err
			}
		}
		all, holders = append(all, survivor{h, stored}), append(holders, holder)
	}
	for i := range all {
		if err := r.recover(all[i:i+1], holders[i:i+1]); err != nil {
			return fmt.Errorf("host %d alone: %w", all[i].id, err)
		}
	}
	if n := min(len(all), 2+r.rng.IntN(2)); n > 1 {
		return r.recover(all[:n], holders[:n])
	}
	return nil
}

func (r *rehearsal) recover(survivors []survivor, holders []merge.Holder) error {
	plan, err := merge.Merge(holders)
	if errors.Is(err, merge.ErrNoDatabase) { // the hosts' logs of different groups leave different gaps
		return nil
	}
	if err != nil {
		return err
	}
	r.did["recoveries"]++
	if err := r.checkGivenUp(holders); err != nil {
		return err
	}
	open := func(g paxosgroup.GroupID) func(merge.Holder) paxosgroup.Storage {
		return func(h merge.Holder) paxosgroup.Storage {
			return survivors[slices.IndexFunc(holders, func(o merge.Holder) bool { return o.Name == h.Name })].log.Group(g)
		}
	}
	for _, s := range plan.Shards {
		var tail []paxosgroup.SlotEntry
		err := s.Read(s.Chosen+1, holders, open(s.Group), func(batch []paxosgroup.SlotEntry) error { tail = append(tail, batch...); return nil })
		if err == nil {
			err = errors.Join(r.checkKept(plan, s, survivors), r.checkTail(s, tail), r.checkPlacements(plan, s))
		}
		if err == nil && len(survivors) > 1 && r.rng.IntN(40) == 0 {
			err = r.checkRewritten(plan, s, survivors, holders, open(s.Group), tail)
		}
		if err != nil {
			return fmt.Errorf("group %d: %w", s.Group, err)
		}
	}
	return nil
}

// checkGivenUp finds a member that joined while the survivors were away, and would retire although no plan could call it lost.
func (r *rehearsal) checkGivenUp(holders []merge.Holder) error {
	known, now := merge.Newest(merge.Main, holders), r.w.group(merge.Main).membership
	if known.Epoch >= now.Epoch {
		return nil
	}
	below := merge.KnownBelow(holders)
	for _, m := range now.All() {
		if slices.ContainsFunc(known.All(), func(x paxosgroup.Member) bool { return x.ID == m.ID }) {
			continue
		}
		if r.did["members unknown to the plan"]++; m.ID < below {
			return fmt.Errorf("replica %d would retire, although the plan knows only %s", m.ID, showMembers(known))
		}
	}
	return nil
}

// placementIn returns nil unless the entry is an effective placement.
func placementIn(d paxosgroup.Delivered) *entry.Placement {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData || !entry.IsPlacement(d.Entry.Payload) {
		return nil
	}
	p, _ := entry.Decode(d.Entry.Payload)
	return p.Placement
}

// continued returns the log that a placement in the log of a group continues.
func continued(in paxosgroup.GroupID, p *entry.Placement) paxosgroup.GroupID {
	if in == merge.Main {
		return paxosgroup.GroupID(p.Number)
	}
	return merge.Main
}

// checkKept finds a chosen entry that is given up although a survivor has it, and its past.
func (r *rehearsal) checkKept(plan *merge.Plan, s *merge.Shard, survivors []survivor) error {
	truth := r.w.group(s.Group).log
	if int(s.Keep) >= len(truth) {
		return nil
	}
	next := truth[s.Keep]
	if p := placementIn(next); p != nil && p.After > 0 {
		if other := plan.Shard(continued(s.Group, p)); other == nil || paxosgroup.Slot(p.After) > other.Chosen || paxosgroup.Slot(p.After) > other.Keep {
			if s.Keep < s.Chosen {
				r.did["ended before a placement"]++
			}
			if other == nil || paxosgroup.Slot(p.After) > other.Keep || !r.sameUpTo(other, survivors, paxosgroup.Slot(p.After)) {
				return nil
			}
		}
	}
	for _, h := range survivors {
		if h.view(s.Group).delivered >= next.Slot {
			return fmt.Errorf("slot %d is given up, which host %d knows to be chosen", next.Slot, h.id)
		}
	}
	held := highestAt(survivors, s.Group, next.Slot)
	if held == nil || !sameEntry(held.Entry, next.Entry) {
		return nil
	}
	for slot := s.Chosen + 1; slot <= s.Keep && next.Entry.Kind == paxosgroup.KindOpening; slot++ {
		if highestAt(survivors, s.Group, slot).Ballot.Less(next.Entry.Term) {
			r.did["ended before an opening"]++
			return nil
		}
	}
	return fmt.Errorf("slot %d is given up, which was chosen, and which a survivor has accepted", next.Slot)
}

func highestAt(survivors []survivor, g paxosgroup.GroupID, slot paxosgroup.Slot) (highest *paxosgroup.AcceptedEntry) {
	for _, h := range survivors {
		for _, a := range h.stored[g].Accepted {
			if a.Slot == slot && (highest == nil || highest.Ballot.Less(a.Ballot)) {
				highest = &a
			}
		}
	}
	return highest
}

// sameUpTo reports whether the survivors hold what was chosen, up to a slot that stays.
func (r *rehearsal) sameUpTo(s *merge.Shard, survivors []survivor, last paxosgroup.Slot) bool {
	for slot := s.Chosen + 1; slot <= last; slot++ {
		if !sameEntry(highestAt(survivors, s.Group, slot).Entry, r.w.group(s.Group).log[slot-1].Entry) {
			return false
		}
	}
	return true
}

// checkTail checks the entries that stay although no survivor knows them to be chosen.
func (r *rehearsal) checkTail(s *merge.Shard, tail []paxosgroup.SlotEntry) error {
	c := r.w.group(s.Group)
	var differs paxosgroup.Slot // first from what was chosen
	for i, e := range tail {
		if e.Slot != s.Chosen+1+paxosgroup.Slot(i) {
			return fmt.Errorf("slot %d is kept behind a gap", e.Slot)
		}
		if int(e.Slot) > len(c.log) {
			break
		}
		chosen := c.log[e.Slot-1]
		if !sameEntry(chosen.Entry, e.Entry) {
			if differs == 0 {
				differs = e.Slot
			}
			continue
		}
		if differs != 0 && e.Entry.Kind == paxosgroup.KindOpening && chosen.Verdict == paxosgroup.Effective {
			return fmt.Errorf("the term that opens in slot %d is kept, without the entry that it follows in slot %d", e.Slot, differs)
		}
		r.did["kept beyond the chosen prefix"]++
	}
	return nil
}

// checkPlacements finds a placement that stays without the slot that it continues from.
func (r *rehearsal) checkPlacements(plan *merge.Plan, s *merge.Shard) error {
	truth := r.w.group(s.Group).log
	for _, d := range truth[:min(int(min(s.Keep, s.Chosen)), len(truth))] {
		if p := placementIn(d); p != nil && p.After > 0 {
			if other := plan.Shard(continued(s.Group, p)); other == nil || other.Keep < paxosgroup.Slot(p.After) {
				return fmt.Errorf("the step %s in slot %d is kept, without slot %d of the log that it continues", p.Step, d.Slot, p.After)
			}
			r.did["placements kept"]++
		}
	}
	return nil
}

// checkRewritten has each survivor write its new log, and starts from that.
func (r *rehearsal) checkRewritten(plan *merge.Plan, s *merge.Shard, survivors []survivor, holders []merge.Holder, open func(merge.Holder) paxosgroup.Storage, tail []paxosgroup.SlotEntry) error {
	var members []paxosgroup.Member
	for i, h := range survivors {
		members = append(members, paxosgroup.Member{ID: h.id, Region: holders[i].Name, Kind: paxosgroup.Learner})
	}
	next := plan.Members(holders, members)
	if err := next.Validate(); err != nil {
		return err
	}
	for _, h := range survivors {
		disk, old := simdisk.New(1), h.stored[s.Group]
		cfg := slotlog.Config{Dir: logDir(0), SegmentBytes: 64 << 10, FS: mounts([]*simdisk.Disk{disk}), Manual: true}
		log, _, err := slotlog.Open(cfg)
		if err != nil {
			return err
		}
		w, err := plan.Rewrite(s, next, old, h.log.Group(s.Group), func(records []paxosgroup.Record) (err error) {
			log.Append(s.Group, records, func(failed error) { err = failed })
			for log.Flush() {
			}
			return err
		})
		if err != nil {
			return err
		}
		if err := errors.Join(s.Read(w.Next(), holders, open, w.Append), w.Finish()); err != nil {
			return err
		}
		disk.Crash()
		log, restored, err := slotlog.Open(cfg)
		if err != nil {
			return err
		}
		now := restored[s.Group]
		if r.did["logs rewritten"]++; now.Base.Slot != old.Base.Slot {
			r.did["logs restarted"]++
		}
		switch {
		case now.Chosen != s.Keep || len(now.Accepted) > 0:
			return fmt.Errorf("host %d knows slots up to %d as chosen and has %d more, the plan keeps %d", h.id, now.Chosen, len(now.Accepted), s.Keep)
		case !sameMembers(now.History.Membership, next):
			return fmt.Errorf("host %d goes on with the members %s instead of %s", h.id, showMembers(now.History.Membership), showMembers(next))
		case slices.ContainsFunc(survivors, func(o survivor) bool { return !o.stored[s.Group].Promised.Less(now.Promised) }):
			return fmt.Errorf("host %d promises %v, which is not above all old ballots", h.id, now.Promised)
		}
		if err := r.checkEntries(s, now, log.Group(s.Group), tail); err != nil {
			return fmt.Errorf("host %d: %w", h.id, err)
		}
	}
	return nil
}

func sameMembers(a, b paxosgroup.Membership) bool {
	return a.Epoch == b.Epoch && slices.Equal(a.All(), b.All())
}

// checkEntries compares a new log with what was chosen, and with the planned tail.
func (r *rehearsal) checkEntries(s *merge.Shard, now paxosgroup.Restored, store paxosgroup.Storage, tail []paxosgroup.SlotEntry) error {
	entries, err := store.Chosen(now.Base.Slot+1, now.Chosen, 1<<30)
	if err != nil || paxosgroup.Slot(len(entries)) != now.Chosen-now.Base.Slot {
		return errors.Join(fmt.Errorf("%d entries can be read between slots %d and %d", len(entries), now.Base.Slot, now.Chosen), err)
	}
	for _, e := range entries {
		want := paxosgroup.Delivered{Verdict: now.History.Verdict(e.Slot)}
		if e.Slot <= s.Chosen {
			want = r.w.group(s.Group).log[e.Slot-1]
		} else {
			want.Entry = tail[e.Slot-s.Chosen-1].Entry
		}
		if want.Entry.Kind != paxosgroup.KindConfig && (!sameEntry(want.Entry, e.Entry) || want.Verdict != now.History.Verdict(e.Slot)) {
			return fmt.Errorf("slot %d of the new log is not %s", e.Slot, show(want))
		}
	}
	return nil
}
