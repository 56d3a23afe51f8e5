package shard

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// Everything that keeps a shard's log from being truncated is in one list, which heldBy returns. The list decides
// where the log is truncated and which holds yield, and operators see it.

// standing says whether a region has a database beside its log.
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

// NoteWriter records the session whose transaction may hold the logs back: an overgrown transaction, or else the
// oldest one that has written. w is nil if there is none, or if it does not matter.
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

// Outgrown is the reason, in cluster.Identity.Replace, of a database that was given up for the sake of the
// log's disk. Until it is replaced, the region keeps its logs as a witness does.
const Outgrown = "it was so far behind that the log which it needed would have filled the disk"

// endedShownFor is how long HEALTH tells of a transaction that was ended.
const endedShownFor = time.Minute

// keepBudget measures the holds on all logs, and has them yield before the disk is full, until ctx ends.
func (set *Set) keepBudget(ctx context.Context, member *cluster.Member) error {
	var told string
	set.main.checkRoom(time.Now())
	for tick.Wait(ctx, TruncateEvery) == nil {
		var doomed *pgserver.Writer
		for _, s := range set.All() {
			s.checkRoom(time.Now())
			writer := set.writer.Load()
			yield, err := s.checkBudget(ctx, member, time.Now())
			if yield.Transaction && writer == set.writer.Load() {
				doomed = writer
			}
			if err != nil && ctx.Err() == nil && err.Error() != told {
				told = err.Error()
				s.log.Warn("cannot truncate the log, retrying", "err", err)
			}
		}
		set.doomed.Store(doomed)
	}
	return nil
}

// standing returns whether the region has a database beside its logs, and whether its position is known.
func (set *Set) standing(member *cluster.Member) standing {
	switch id, _ := member.Current(); {
	case !set.cfg.Own().HasDatabase() || id.Replace == Outgrown:
		return noDatabase
	case set.incarnated.Load():
		return knownDatabase
	}
	return unknownDatabase
}

// checkBudget is one check of one log.
func (s *Shard) checkBudget(ctx context.Context, member *cluster.Member, now time.Time) (shardlog.Yield, error) {
	is := s.set.standing(member)
	r := s.measureHolds(is, now)
	if r.Bytes == 0 || !s.cfg.Own().HasDatabase() {
		s.space.noteSmall(now)
		return shardlog.Yield{}, nil
	}
	if is == noDatabase {
		if err := s.trimOutgrown(ctx, member); err != nil {
			return shardlog.Yield{}, err
		}
	}
	stuck := s.space.stuck(s.replayState(r.Holds), now)
	if r.Bytes <= r.Budget.Brink {
		return shardlog.Yield{}, nil
	}
	can := shardlog.Means{Reseed: is != noDatabase && stuck && s.replaceable(ctx, r.Budget)}
	if w, last := s.set.writer.Load(), s.set.ended.Load(); w != nil && !s.cfg.Log.SpareTransactions {
		// The end of a transaction frees the log only after a while. The next oldest must not be blamed meanwhile.
		// Pieces name their transaction.
		can.EndTransaction = w.Xid == s.oldestRun() || w.Open >= LongHold && (last == nil || now.Sub(last.at) >= LongHold)
	}
	yield := r.Budget.Yielding(r.Holds, can)
	if yield.Database {
		if err := member.MarkReplace(role.Shortfall, Outgrown); err != nil {
			return shardlog.Yield{}, fmt.Errorf("give up the database, for which the log fills its disk: %w", err)
		}
		s.log.Error("database given up, because the log that is kept for it is about to fill the disk: it will be re-seeded", "bytes", r.Bytes)
	}
	if yield.Images {
		s.log.Warn("image given up, because the log that is kept for it is about to fill the disk: it is begun again; if that repeats, give the log a larger disk",
			"bytes", r.Bytes)
		s.space.holds.Yield(s.space.disk.CutTo(r.Budget.Brink))
	}
	return yield, nil
}

func (s *Shard) replayState(holds shardlog.List) replayState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return replayState{
		at:      reach{s.role.durable, holds.Of(shardlog.RecentCommits).Limit(), s.role.portion.done},
		started: s.set.begun, connected: s.session != nil, stopped: s.set.AnyStopped(),
	}
}

// replaceable reports whether the database may be given up, and whether that would free the disk.
func (s *Shard) replaceable(ctx context.Context, b shardlog.Budget) bool {
	for _, x := range s.set.All() {
		st := x.group.Status()
		if st.Role == paxosgroup.Leader {
			return false
		}
		x.Status(ctx, true) // updates what is known of the other regions
		if x.durableElsewhere(st) < st.Base {
			return false // it may be the only copy of what this log has lost
		}
	}
	st := s.group.Status()
	s.mu.Lock()
	durable := s.role.durable
	s.mu.Unlock()
	// The database must not be one of the copies that anything rests on.
	elsewhere := s.durableElsewhere(st)
	return elsewhere >= max(durable, st.Base+1) && s.space.disk.Kept(min(elsewhere, st.Chosen)) <= b.Bytes
}

// trimOutgrown truncates the log of a region that has given its database up.
func (s *Shard) trimOutgrown(ctx context.Context, member *cluster.Member) error {
	if s.set.incarnated.Load() { // it is about to end
		return nil
	}
	s.mu.Update(s.ForgetDurable)
	return s.trimWithoutDatabase(ctx, func(to paxosgroup.Slot) (bool, error) {
		// A seeding that has ended since keeps its claim until the mark is gone.
		if s.set.standing(member) != noDatabase || !s.space.holds.BeginTruncation(to, time.Now()) {
			return false, nil
		}
		// From now on only a database that came with an image at or after the base can use this log.
		return true, member.Mark(func(id *cluster.Identity) {
			if s.IsMain() {
				id.Cut = true
				return
			}
			id.ChangeShard(s.name, func(r *cluster.ShardRecord) { r.Cut = true })
		})
	})
}

// WatchBudget runs beside an incarnation of the database. It truncates logs that exceed their budget while
// PostgreSQL is not connected. It returns true when the database has been given up, and false when ctx ends.
func (set *Set) WatchBudget(ctx context.Context, member *cluster.Member) (outgrown bool) {
	set.incarnated.Store(true)
	defer set.incarnated.Store(false)
	for tick.Wait(ctx, TruncateEvery) == nil {
		if set.standing(member) == noDatabase {
			return true
		}
		for _, s := range set.All() {
			if r := s.space.Retention(); r.Bytes <= r.Budget.Bytes || s.Snapshot().Session != nil {
				continue
			}
			// Nobody knows whether the server still has its disk, so other databases must have the entries too.
			s.Status(ctx, true)
			if _, err := s.truncate(ctx, member, s.dispensable(s.group.Status())); err != nil && ctx.Err() == nil {
				s.log.Warn("cannot truncate the log, retrying", "err", err)
			}
		}
	}
	return false
}

// ClaimForSeeding keeps the logs for an image that is about to be loaded, and returns the slot of main's log
// that the image must include. If the claims have to yield, yielded is called.
func (set *Set) ClaimForSeeding(member *cluster.Member, yielded func()) (above paxosgroup.Slot, drop func()) {
	var claims []*shardlog.Claim
	for _, s := range set.All() {
		st := s.group.Status()
		from := st.Base
		if set.standing(member) == noDatabase { // the disk is nearly full, so keep no more than is needed
			from = max(from, s.dispensable(st))
		}
		claims = append(claims, s.space.holds.ClaimRest(shardlog.Seeding, from, yielded))
	}
	return claims[0].After, func() {
		for _, c := range claims {
			c.Drop()
		}
	}
}

// endedTransaction is what HEALTH says about the last transaction that was ended.
type endedTransaction struct {
	text string
	at   time.Time
}

// Doomed returns the session whose transaction is to be ended now, or nil. It returns each session once.
func (set *Set) Doomed() *pgserver.Writer { return set.doomed.Swap(nil) }

// NoteEnded records that the transaction of a session was ended, and why.
func (set *Set) NoteEnded(w *pgserver.Writer, why string) {
	text := fmt.Sprintf("session %d of user %s (application %q) was ended, because %s", w.PID, w.User, w.Application, why)
	set.ended.Store(&endedTransaction{at: time.Now(), text: text})
}

// holdMetrics exports the largest hold of each kind, over all shards.
type holdMetrics struct{ set *Set }

var (
	holdBytesDesc = prometheus.NewDesc("quorate_log_hold_bytes",
		"Bytes of this region's log that the largest hold of a kind keeps; 0: none keeps the log above log.keep_bytes.", []string{"kind"}, nil)
	holdAgeDesc = prometheus.NewDesc("quorate_log_hold_age_seconds", "Age of the oldest entry that such a hold keeps.", []string{"kind"}, nil)
)

// Describe implements prometheus.Collector.
func (holdMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- holdBytesDesc
	out <- holdAgeDesc
}

// Collect implements prometheus.Collector.
func (m holdMetrics) Collect(out chan<- prometheus.Metric) {
	largest := make(map[shardlog.Kind]shardlog.Hold)
	for _, s := range *m.set.forEngine.Load() {
		for _, h := range s.space.Retention().Holds {
			largest[h.Kind] = shardlog.Hold{Bytes: max(h.Bytes, largest[h.Kind].Bytes), Age: max(h.Age, largest[h.Kind].Age)}
		}
	}
	for _, kind := range shardlog.Kinds {
		out <- prometheus.MustNewConstMetric(holdBytesDesc, prometheus.GaugeValue, float64(largest[kind].Bytes), string(kind))
		out <- prometheus.MustNewConstMetric(holdAgeDesc, prometheus.GaugeValue, largest[kind].Age.Seconds(), string(kind))
	}
}
