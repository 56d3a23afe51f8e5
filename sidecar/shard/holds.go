package shard

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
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
func (s *Shard) heldBy(st paxosgroup.Status, is standing) shardlog.List {
	holds := s.heldByOthers(st.Membership, st.ID)
	if s.cfg.Own().HasDatabase() {
		holds = append(holds, s.space.holds.List(time.Now())...)
	}
	switch is {
	case noDatabase:
		return append(holds, shardlog.Hold{Kind: shardlog.Copies, After: s.dispensable(st)})
	case unknownDatabase:
		return append(holds, shardlog.Hold{Kind: shardlog.Database, After: st.Base})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	durable, whole := min(s.role.durable, s.view.learned), s.view.keptAfter(s.view.learned)
	if whole < s.view.learned {
		holds = append(holds, shardlog.Hold{Kind: shardlog.Pieces, After: whole})
	}
	if durable < whole || whole == s.view.learned { // otherwise the database has all that it can have
		holds = append(holds, shardlog.Hold{Kind: shardlog.Database, After: durable})
	}
	// Own commits that the server may send again are recognised by their entries in the log.
	return append(holds, shardlog.Hold{Kind: shardlog.RecentCommits, After: s.account.Own.Through(s.role.redelivered)})
}

// heldByOthers lists what other regions and consumers need of this region's log,
// as far as is known. A region that was never heard of needs all of it. A region with a
// database may have to continue from what it has on disk, a witness from what it knows
// to be chosen. A gateway needs nothing: it begins again wherever a log begins.
func (s *Shard) heldByOthers(m paxosgroup.Membership, self paxosgroup.ReplicaID) (holds shardlog.List) {
	for _, member := range m.Members {
		if member.ID == self || member.Region == s.cfg.Region || cluster.IsGateway(s.cfg, member) {
			continue
		}
		hold := shardlog.Hold{Kind: shardlog.Region, Name: member.Region}
		switch r := s.others.Heard(member.Region); {
		case r.ReplicaID != member.ID: // only its successor was heard of, or nothing
		case member.Kind == paxosgroup.Witness:
			hold.After = r.Chosen
		default:
			hold.After = r.Durable
		}
		holds = append(holds, hold)
	}
	for _, consumer := range s.set.consumers {
		holds = append(holds, consumer(s.name)...)
	}
	return holds
}

// measureHolds renews and returns the Retention.
func (s *Shard) measureHolds(is standing, now time.Time) (r Retention) {
	chosen, _ := s.group.Chosen()
	if s.space.noteChosen(chosen, now); s.space.exceedsKept() {
		st := s.group.Status()
		r = s.space.weigh(s.heldBy(st, is), st.Base, chosen, now)
	}
	if w := s.set.writer.Load(); w != nil {
		for i, h := range r.Holds {
			// A much younger transaction is not the reason why recent commits are kept.
			if h.Kind == shardlog.Pieces && w.Xid == s.oldestRun() || h.Kind == shardlog.RecentCommits && w.Open >= h.Age/2 {
				r.Holds[i].Kind, r.Holds[i].Name = shardlog.Transaction, fmt.Sprintf("session %d of user %s", w.PID, w.User)
			}
		}
	}
	s.space.publish(r)
	return r
}

// oldestRun returns the id of the oldest transaction of this database that is running and has pieces in the log; 0 if there is none.
func (s *Shard) oldestRun() uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if open := s.view.runs.Open(); len(open) > 0 && s.Writable() {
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
			if xid := s.oldestRun(); xid != 0 && s.space.disk.Kept(after) > r.Budget.Bytes {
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
	var fix string
	var named []string
	for _, h := range r.Holds {
		if !h.Kind.YieldsAtBudget() && h.Bytes > r.Budget.Bytes && h.Age >= LongHold && len(named) < holdsShown {
			named, fix = append(named, describeHold(h)), cmp.Or(fix, fixOfHold(h.Kind))
		}
	}
	if len(named) > 0 {
		report.Add(health.TruncationBlocked, health.Of(fmt.Sprintf("the log exceeds its budget of %s, and is held by %s",
			seeding.Mebibytes(float64(r.Budget.Bytes)), strings.Join(named, " and ")), fix))
	}
}

func describeHold(h shardlog.Hold) string {
	what := strings.TrimSpace(string(h.Kind) + " " + h.Name)
	return fmt.Sprintf("%q (%s, for %v)", what, seeding.Mebibytes(float64(h.Bytes)), h.Age.Round(time.Second))
}

// fixOfHold returns the next step for an operator whose log is held beyond its budget.
func fixOfHold(kind shardlog.Kind) string {
	switch kind {
	case shardlog.Transaction:
		return "SELECT pid, datname, usename, xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL ORDER BY xact_start;"
	case shardlog.Copies:
		return health.ShowStatus
	}
	return health.ShowLog
}
