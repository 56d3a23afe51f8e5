package merge

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Holder has logs: a surviving region, or the backup store.
type Holder struct {
	Name string
	Logs map[paxosgroup.GroupID]*Log
	// Database: the holder has one that is fit to go on. Applied is how far it is in each log: with
	// further databases, how far the foremost one is.
	Database bool
	Applied  map[paxosgroup.GroupID]paxosgroup.Slot
}

// log returns an empty log for a group that the holder does not know.
func (h Holder) log(g paxosgroup.GroupID) *Log { return cmp.Or(h.Logs[g], &Log{}) }

// Plan is the logs with which the survivors go on.
type Plan struct {
	Shards []*Shard // by group
	// Promise is above every ballot that a survivor knows of.
	Promise paxosgroup.Ballot
	// Databases names the holders whose databases are kept. All others must be seeded.
	Databases []string
}

// Shard is the merged log of one group.
type Shard struct {
	Group paxosgroup.GroupID
	// Start is the earliest base from which the holders have every slot up to Keep.
	Start paxosgroup.Base
	// Chosen is the longest chosen prefix, and Keep the last entry that stays. End is beyond Keep if a
	// database has applied entries that a crash took from its log: no-ops stand for them.
	Chosen, Keep, End paxosgroup.Slot
	// Led is the replica of the last term, and LedWith its database.
	Led     paxosgroup.ReplicaID
	LedWith paxosgroup.Incarnation
	Wrote   Wrote
	// Held is the highest slot of which any holder has an entry.
	Held paxosgroup.Slot
	// Committed is the time of the last transaction that stays; zero if no log has one.
	Committed time.Time
	// Uncertain counts the transactions that stay although no holder knows them to be chosen.
	Uncertain int
	// Placements are the effective ones that any holder has, also those beyond Keep.
	Placements []Placement
	// Unmade: the entry that made the shard does not stay, and so neither does its log.
	Unmade bool
	// Orphaned: commits stay whose rows may refer to rows that main's log has lost.
	Orphaned bool

	tail    []paxosgroup.SlotEntry // above Chosen
	commits []paxosgroup.Slot      // of the transactions in tail
}

// ballotsSkipped keeps new ballots above those that only a database remembers.
const ballotsSkipped = 1000

// ErrNoDatabase is returned, with a plan, if the merged logs continue no database.
var ErrNoDatabase = errors.New("no surviving database can be continued")

// Merge plans a recovery. The same holders in the same order give the same plan.
func Merge(holders []Holder) (*Plan, error) { return merge(holders, false) }

// MergeQuorum is Merge for holders that are a quorum of both phases in every group. They have all that was chosen,
// so the plan keeps what a new leader would.
func MergeQuorum(holders []Holder) (*Plan, error) { return merge(holders, true) }

func merge(holders []Holder, quorum bool) (*Plan, error) {
	p := &Plan{}
	groups := map[paxosgroup.GroupID]bool{Main: true}
	for _, h := range holders {
		for g, l := range h.Logs {
			groups[g] = true
			p.Promise.Counter = max(p.Promise.Counter, l.Promised.Counter, l.Judge.Term.Counter)
		}
	}
	p.Promise.Counter += ballotsSkipped
	for _, g := range slices.Sorted(maps.Keys(groups)) {
		s, err := mergeGroup(g, holders, quorum)
		if err != nil {
			return nil, fmt.Errorf("group %d: %w", g, err)
		}
		p.Shards = append(p.Shards, s)
	}
	ahead := p.furthestAhead(holders)
	for p.endBeforeMissingPast(ahead.Applied) {
	}
	for _, s := range p.Shards {
		s.Unmade = p.Shard(Main).Unmakes(uint32(s.Group))
		s.Start, s.End = s.earliestBase(holders), max(s.Keep, ahead.Applied[s.Group])
		s.Orphaned = !s.Unmade && s.needsBeyond(max(min(p.Shard(Main).Keep, p.Shard(Main).Chosen), ahead.Applied[Main]))
		s.Uncertain, _ = slices.BinarySearch(s.commits, s.Keep+1)
	}
	for _, h := range holders {
		if h.Database && (!ahead.Database || h.Name == ahead.Name) && p.continues(h) {
			p.Databases = append(p.Databases, h.Name)
		}
	}
	if len(p.Databases) == 0 {
		return p, ErrNoDatabase
	}
	return p, nil
}

// Shard returns the merged log of a group; nil if no holder has one.
func (p *Plan) Shard(g paxosgroup.GroupID) *Shard {
	if i := slices.IndexFunc(p.Shards, func(s *Shard) bool { return s.Group == g }); i >= 0 {
		return p.Shards[i]
	}
	return nil
}

// Unmakes reports whether main's log ends before the entry that made a shard.
func (s *Shard) Unmakes(number uint32) bool {
	return slices.ContainsFunc(s.Placements, func(x Placement) bool { return x.Step == entry.Made && x.Number == number && x.Slot > s.Keep })
}

func mergeGroup(g paxosgroup.GroupID, holders []Holder, quorum bool) (*Shard, error) {
	s, longest := &Shard{Group: g}, &Log{}
	placements := map[paxosgroup.Slot]Placement{}
	highest := map[paxosgroup.Slot]paxosgroup.AcceptedEntry{}
	seen := Log{Wrote: Wrote{}}
	for _, h := range holders {
		l := h.log(g)
		if l.Chosen > longest.Chosen {
			longest = l
		}
		if l.Committed.After(seen.Committed) {
			seen.Committed = l.Committed
		}
		for _, x := range l.Placements {
			placements[x.Slot] = x
		}
		for database, slot := range l.Wrote {
			seen.Wrote[database] = max(seen.Wrote[database], slot)
		}
		s.Held = max(s.Held, l.Chosen)
		for _, a := range l.Accepted {
			s.Held = max(s.Held, a.Slot)
			if other, ok := highest[a.Slot]; !ok || other.Ballot.Less(a.Ballot) {
				highest[a.Slot] = a
			}
		}
	}
	for _, slot := range slices.Sorted(maps.Keys(placements)) {
		seen.Placements = append(seen.Placements, placements[slot])
	}
	s.Chosen, s.Keep = longest.Chosen, longest.Chosen
	judge := longest.Judge
	var lowest paxosgroup.Ballot // at which an entry of the tail was accepted
	for {
		a, ok := highest[s.Keep+1]
		if !ok {
			break
		}
		if a.Entry.Kind == paxosgroup.KindOpening && len(s.tail) > 0 && lowest.Less(a.Entry.Term) && !quorum {
			break // its leader may have built on other entries than these
		}
		if len(s.tail) == 0 || a.Ballot.Less(lowest) {
			lowest = a.Ballot
		}
		s.Keep, s.tail = a.Slot, append(s.tail, paxosgroup.SlotEntry{Slot: a.Slot, Entry: a.Entry})
		if judge.Judge(a.Entry) != paxosgroup.Effective || a.Entry.Kind != paxosgroup.KindData {
			continue
		}
		if err := seen.note(a.Slot, a.Entry); err != nil {
			return nil, err
		}
		if kind := entry.TypeOf(a.Entry.Payload); kind == entry.TypeTransaction || kind == entry.TypeCommit {
			s.commits = append(s.commits, a.Slot)
		}
	}
	s.Committed, s.Placements, s.Led = seen.Committed, seen.Placements, judge.Term.Replica
	s.LedWith, s.Wrote = judge.Incarnation, seen.Wrote
	return s, nil
}

// furthestAhead returns the database that has applied most beyond the merged logs; the zero Holder
// if none is ahead of them. Replay does not wait for the region's own flush.
func (p *Plan) furthestAhead(holders []Holder) (ahead Holder) {
	var most paxosgroup.Slot
	for _, h := range holders {
		var beyond paxosgroup.Slot
		for _, s := range p.Shards {
			beyond += max(h.Applied[s.Group], s.Keep) - s.Keep
		}
		if h.Database && beyond > most {
			ahead, most = h, beyond
		}
	}
	return ahead
}

// endBeforeMissingPast shortens the logs that continue another from a slot which does not stay, and
// reports whether it did. That may take the past of further entries.
func (p *Plan) endBeforeMissingPast(applied map[paxosgroup.GroupID]paxosgroup.Slot) (shortened bool) {
	for _, s := range p.Shards {
		for _, x := range s.Placements {
			other, step := Main, entry.Apart
			switch {
			case x.Step == entry.Needs: // acknowledged commits are worth more than their keys: see Orphaned
				continue
			case x.Step == entry.Admitted:
				step = entry.Joined
			case s.Group == Main:
				other, step = paxosgroup.GroupID(x.Number), entry.Closed
			}
			if x.Slot <= s.Keep && paxosgroup.Slot(x.After) > applied[other] && !p.Shard(other).keeps(paxosgroup.Slot(x.After), step, x.Number) {
				s.Keep, s.Committed, shortened = x.Slot-1, x.Committed, true
			}
		}
	}
	return shortened
}

// needsBeyond reports whether an entry Needs stays that names a later slot of main's log. Above the chosen prefix the
// survivors may hold other entries than the shard's leader had.
func (s *Shard) needsBeyond(certain paxosgroup.Slot) bool {
	return slices.ContainsFunc(s.Placements, func(x Placement) bool {
		return x.Step == entry.Needs && x.Slot <= s.Keep && paxosgroup.Slot(x.After) > certain
	})
}

// keeps reports whether the step of a shard's placement that was chosen in a slot stays.
func (s *Shard) keeps(slot paxosgroup.Slot, step entry.Step, number uint32) bool {
	if s == nil || slot > s.Keep {
		return false
	}
	// Above the chosen prefix the survivors may hold what a deposed leader proposed there.
	return slot <= s.Chosen || slices.ContainsFunc(s.Placements, func(x Placement) bool { return x.Slot == slot && x.Step == step && x.Number == number })
}

func (s *Shard) earliestBase(holders []Holder) paxosgroup.Base {
	base := paxosgroup.Base{Slot: min(s.Keep, s.Chosen)}
	for found, earlier := false, true; earlier; {
		earlier = false
		for _, h := range holders {
			if l := h.Logs[s.Group]; l != nil && l.Chosen >= base.Slot && (l.Base.Slot < base.Slot || l.Base.Slot == base.Slot && !found) {
				base, found, earlier = l.Base, true, true
			}
		}
	}
	return base
}

// Continues reports whether the merged log leads on from a holder's without a gap.
func (s *Shard) Continues(base, chosen paxosgroup.Slot) bool {
	return base <= s.Keep && chosen >= s.Start.Slot
}

func (p *Plan) continues(h Holder) bool {
	return !slices.ContainsFunc(p.Shards, func(s *Shard) bool {
		l := h.log(s.Group)
		return !s.Unmade && !s.Continues(l.Base.Slot, l.Chosen)
	})
}

// Read passes the merged entries from a slot on, in batches. open gives access to a holder's log.
func (s *Shard) Read(from paxosgroup.Slot, holders []Holder, open func(Holder) paxosgroup.Storage, visit func([]paxosgroup.SlotEntry) error) error {
	for chosen := min(s.Chosen, s.Keep); from <= chosen; {
		i := slices.IndexFunc(holders, func(h Holder) bool { l := h.log(s.Group); return l.Base.Slot < from && from <= l.Chosen })
		if i < 0 {
			return fmt.Errorf("no log has slot %d", from)
		}
		to := min(chosen, holders[i].log(s.Group).Chosen)
		if err := each(open(holders[i]), from, to, visit); err != nil {
			return fmt.Errorf("copy from %s: %w", holders[i].Name, err)
		}
		from = to + 1
	}
	if from > s.Keep {
		return nil
	}
	return visit(s.tail[from-s.Chosen-1 : s.Keep-s.Chosen])
}
