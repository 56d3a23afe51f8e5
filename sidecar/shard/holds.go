package shard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// Everything that keeps a shard's log from being truncated is in one list, which heldBy returns.
// Truncation goes by it, holds yield by it, and operators see it.

// standing is what a region has beside its log.
type standing int

const (
	noDatabase      standing = iota // it is a witness or a gateway, or has given its database up
	unknownDatabase                 // no incarnation runs, so the database may need the whole log
	knownDatabase
)

// heldBy lists the holds on the log.
func (sp *Space) heldBy(st paxosgroup.Status, is standing) shardlog.List {
	holds := sp.heldByOthers(st.Membership, st.ID)
	if sp.shard.cfg.Own().HasDatabase() {
		holds = append(holds, sp.holds.List(time.Now())...)
	}
	switch is {
	case noDatabase:
		return append(holds, shardlog.Hold{Kind: shardlog.Copies, After: sp.dispensable(st)})
	case unknownDatabase:
		return append(holds, shardlog.Hold{Kind: shardlog.Database, After: st.Base})
	}
	sp.shard.mu.Lock()
	defer sp.shard.mu.Unlock()
	durable, whole := min(sp.shard.role.durable, sp.shard.view.learned), sp.shard.view.keptAfter(sp.shard.view.learned)
	if whole < sp.shard.view.learned {
		holds = append(holds, shardlog.Hold{Kind: shardlog.Pieces, After: whole})
	}
	if durable < whole || whole == sp.shard.view.learned { // otherwise the database has all that it can have
		holds = append(holds, shardlog.Hold{Kind: shardlog.Database, After: durable})
	}
	// Own commits that the server may send again are recognised by their entries in the log.
	return append(holds, shardlog.Hold{Kind: shardlog.RecentCommits, After: sp.shard.account.Own.Through(sp.shard.role.redelivered)})
}

// heldByOthers lists what other regions and consumers need of this region's log,
// as far as is known. A region that was never heard of needs all of it. A region with a
// database may have to continue from what it has on disk, a witness from what it knows
// to be chosen. A gateway needs nothing: it begins again wherever a log begins.
func (sp *Space) heldByOthers(m paxosgroup.Membership, self paxosgroup.ReplicaID) (holds shardlog.List) {
	for _, member := range m.Members {
		if member.ID == self || member.Region == sp.shard.cfg.Region || cluster.IsGateway(sp.shard.cfg, member) {
			continue
		}
		hold := shardlog.Hold{Kind: shardlog.Region, Name: member.Region}
		switch r := sp.shard.others.Heard(member.Region); {
		case r.ReplicaID != member.ID: // only its successor was heard of, or nothing
		case member.Kind == paxosgroup.Witness:
			hold.After = r.Chosen
		default:
			hold.After = r.Durable
		}
		holds = append(holds, hold)
	}
	for _, consumer := range sp.shard.set.consumers {
		holds = append(holds, consumer(sp.shard.name)...)
	}
	return holds
}

// Retention is why a log is as large as it is. It is zero while the log is within log.keep_bytes.
type Retention struct {
	Bytes  int64
	Budget shardlog.Budget
	Holds  shardlog.List // those that keep it from being truncated to log.keep_bytes, the largest first
}

// retention is what the last check of the budget has found. Its lock is a leaf.
type retention struct {
	mu     sync.Mutex
	latest Retention

	chosenAt slotTimes // only the check uses it; the learner's is there only while an incarnation runs
}

// Retention returns what the last check has found.
func (sp *Space) Retention() Retention {
	sp.retention.mu.Lock()
	defer sp.retention.mu.Unlock()
	return sp.retention.latest
}

// holdsListed is how many holds a status lists: there may be many replication slots.
const holdsListed = 16

// logHolds returns the largest holds, for a status.
func (sp *Space) logHolds() (list []admin.LogHold) {
	holds := sp.Retention().Holds
	for _, h := range holds[:min(len(holds), holdsListed)] {
		list = append(list, admin.LogHold{Kind: string(h.Kind), Name: h.Name, After: h.After, Bytes: uint64(h.Bytes), AgeSeconds: uint64(h.Age.Seconds())})
	}
	return list
}

// budget returns that of the log, if it has some size.
func (sp *Space) budget(size int64) shardlog.Budget {
	free, disk := sp.disk.Free()
	return shardlog.BudgetOf(int64(sp.shard.cfg.Log.MaxBytes), size, free, disk)
}

// BudgetBytes returns the size above which the holds of other regions and of consumers yield.
func (sp *Space) BudgetBytes() int64 { return sp.budget(sp.disk.Bytes()).Bytes }

// measure renews and returns the Retention.
func (sp *Space) measure(is standing, now time.Time) (r Retention) {
	chosen, _ := sp.shard.group.Chosen()
	times := &sp.retention.chosenAt
	if n := len(times.slots); n == 0 || times.slots[n-1] < chosen {
		times.add(chosen, now)
	}
	if size := sp.disk.Bytes(); size > int64(sp.shard.cfg.Log.KeepBytes) {
		st := sp.shard.group.Status()
		r = Retention{Bytes: size, Budget: sp.budget(size)}
		wanted := sp.disk.CutTo(int64(float64(sp.shard.cfg.Log.KeepBytes) * cutTo))
		for _, h := range sp.heldBy(st, is) {
			if h.After = max(h.After, st.Base); h.After >= wanted {
				continue
			}
			h.Bytes, h.Age = sp.disk.Kept(h.After), times.lag(h.After, chosen, now)
			switch w := sp.shard.set.writer.Load(); {
			case w == nil:
			case h.Kind == shardlog.Pieces && w.Xid == sp.oldestRun(),
				h.Kind == shardlog.RecentCommits && w.Open >= h.Age/2: // a much younger one is not their cause
				h.Kind, h.Name = shardlog.Transaction, fmt.Sprintf("session %d of user %s", w.PID, w.User)
			}
			r.Holds = append(r.Holds, h)
		}
		slices.SortStableFunc(r.Holds, func(a, b shardlog.Hold) int { return cmp.Compare(a.After, b.After) })
	}
	sp.retention.mu.Lock()
	defer sp.retention.mu.Unlock()
	sp.retention.latest = r
	return r
}

// oldestRun returns the id of the oldest transaction of this database that is running and has pieces in the log; 0 if there is none.
func (sp *Space) oldestRun() uint32 {
	sp.shard.mu.Lock()
	defer sp.shard.mu.Unlock()
	if open := sp.shard.view.runs.Open(); len(open) > 0 && sp.shard.Writable() {
		return uint32(open[0].Xid)
	}
	return 0
}

// Overgrown returns the id of a running transaction of this database whose pieces keep a log beyond its budget; 0 if there is none.
func (set *Set) Overgrown() uint32 {
	for _, s := range set.All() {
		if r := s.space.Retention(); r.Bytes > r.Budget.Bytes {
			s.mu.Lock()
			after := s.view.runs.Needs(s.view.learned)
			s.mu.Unlock()
			if xid := s.space.oldestRun(); xid != 0 && s.space.disk.Kept(after) > r.Budget.Bytes {
				return xid
			}
		}
	}
	return 0
}

// NoteWriter records the session whose transaction may hold the logs back: an overgrown one, or else the oldest
// that has written. It is nil if there is none, or if it does not matter.
func (set *Set) NoteWriter(w *pgserver.Writer) { set.writer.Store(w) }

// LongHold is how old a hold must be before HEALTH names it, and a transaction before it is ended.
// PostgreSQL advances the position from which it would send commits again only every 15 s or so.
const LongHold = 30 * time.Second

// holdsShown is how many holds HEALTH names.
const holdsShown = 3

// reportHolds is a health.Source. It names the holds that keep a log beyond its budget.
func (set *Set) reportHolds(shard string, now time.Time, report *health.Report) {
	if ended := set.ended.Load(); ended != nil && now.Sub(ended.at) < endedShownFor {
		report.Add(health.TruncationBlocked, health.Of(ended.text, health.ShowLog))
	}
	s := set.named(shard)
	if s == nil {
		return
	}
	r := s.space.Retention()
	var named []string
	for _, h := range r.Holds {
		if !h.Kind.YieldsAtBudget() && h.Bytes > r.Budget.Bytes && h.Age >= LongHold && len(named) < holdsShown {
			named = append(named, describeHold(h))
		}
	}
	if len(named) > 0 {
		report.Add(health.TruncationBlocked, health.Of(fmt.Sprintf("the log exceeds its budget of %s, and is held by %s",
			seeding.Mebibytes(float64(r.Budget.Bytes)), strings.Join(named, " and ")), health.ShowStatus))
	}
}

func describeHold(h shardlog.Hold) string {
	what := strings.TrimSpace(string(h.Kind) + " " + h.Name)
	return fmt.Sprintf("%q (%s, for %v)", what, seeding.Mebibytes(float64(h.Bytes)), h.Age.Round(time.Second))
}
