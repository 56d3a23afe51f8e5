package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/shard/monitor"
)

// logLeaders logs every change of the leader with its reason, until ctx ends, in regions
// without a connected database too. When this region takes over, RunRoles logs it.
func (s *Shard) logLeaders(ctx context.Context) error {
	var led paxosgroup.Ballot // own leadership
	var known paxosgroup.Ballot
	for {
		changed := s.group.StatusChanged()
		st := s.group.Status()
		if st.Ended.Ballot == led && !led.IsZero() {
			s.log.Info("stepped down", "ballot", led.String(), "reason", string(st.Ended.Reason))
			led = paxosgroup.Ballot{}
		}
		if st.Role == paxosgroup.Leader {
			led = st.Ballot
		}
		// A region that catches up learns of past terms too: only the term of the leader that it hears counts.
		if term := st.Judge.Term; term != known && term == st.Promised && term.Replica == st.Leader {
			if st.Leader != st.ID {
				s.logLeader(st, known)
			}
			known = term
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// logLeader logs that another region leads. previous is the term before.
func (s *Shard) logLeader(st paxosgroup.Status, previous paxosgroup.Ballot) {
	log := s.log.With("leader", st.Judge.Region, "ballot", st.Judge.Term.String())
	switch {
	case previous.IsZero(): // since this sidecar started
		log.Info("following the leader")
	case previous.Replica == st.ID: // the reason was logged already
		log.Info("another region leads", "previous", s.cfg.Region)
	default:
		log.Info("another region leads", "previous", st.Membership.RegionOf(previous.Replica), "reason", s.movedBecause(st))
	}
}

// logLeadingAgain logs that this region takes writes again, with no other region's term
// in between.
func (se *Session) logLeadingAgain(ballot paxosgroup.Ballot, begun time.Time) {
	why := "the sidecar has reconnected to PostgreSQL"
	if se.shard.ledIn != ballot {
		why = se.shard.movedBecause(se.group.Status())
	}
	se.shard.ledIn = ballot
	se.log.Info("leading again", "ballot", ballot.String(), "reason", why, "took", time.Since(begun))
}

// movedBecause says why the leader before the current one no longer leads: in that
// leader's own words, or else what this region saw.
func (s *Shard) movedBecause(st paxosgroup.Status) string {
	e := st.Ended
	previous := st.Membership.RegionOf(e.Ballot.Replica)
	switch silent := e.Silent.Round(100 * time.Millisecond); {
	case e.Reason != "":
		return previous + " stepped down: " + string(e.Reason)
	case e.Ballot.IsZero():
		return fmt.Sprintf("no leader was heard for %s, since this sidecar started", silent)
	case e.Silent < s.cfg.Current().Consensus.LeaseDuration/2:
		return fmt.Sprintf("not known in this region, which heard %s until %s before; the log of %s says more", previous, silent, st.Membership.RegionOf(st.Leader))
	default:
		return fmt.Sprintf("nothing was heard from %s for %s", previous, silent)
	}
}

// OutOfService is the reason of a leader that loses its PostgreSQL server.
func OutOfService(err error) paxosgroup.Reason {
	text := err.Error()
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		text = pg.Message // the rest says what the sidecar was doing
	}
	text = strings.Join(strings.Fields(text), " ")
	if strings.HasPrefix(text, "PostgreSQL ") { // "does not answer", "was restarted"
		return paxosgroup.Reason("its " + text)
	}
	return paxosgroup.Reason("its PostgreSQL is out of service: " + text)
}

// requested is the reason of a transfer that a client asked a region for; the client is
// known by its certificate.
func requested(ctx context.Context, region string) string {
	client := "a client"
	if id, ok := credentials.Of(ctx); ok {
		client += " with role " + cmp.Or(string(id.Role), id.Region)
	}
	return fmt.Sprintf("planned transfer, requested in region %s by %s", region, client)
}

const ShuttingDown paxosgroup.Reason = "its sidecar is shutting down"

func (s *Shard) leaderLocked() string { return s.view.term.region }

// TermRegion is Leader for callers that hold mu.
func (s *Shard) TermRegion() string { return s.leaderLocked() }

func (s *Shard) Leader() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leaderLocked()
}

// leaders names the leaders of all shards. The caller holds mu.
func (set *Set) leaders() string {
	if len(set.running) == 1 {
		return set.running[0].leaderLocked()
	}
	names := make([]string, len(set.running))
	for i, s := range set.running {
		names[i] = s.leaderLocked()
	}
	return strings.Join(names, " ")
}

// LeaderWatch follows who leads the shards, for the SQL views.
type LeaderWatch struct {
	set     *Set
	watcher *monitor.Watcher
	seen    string
}

// WatchLeaders returns a LeaderWatch, which the caller closes.
func (set *Set) WatchLeaders() *LeaderWatch {
	w := &LeaderWatch{set: set}
	w.watcher = set.mu.Watch(func() bool { return set.leaders() != w.seen })
	return w
}

// Mark notes the present leaders.
func (w *LeaderWatch) Mark() {
	w.set.mu.Lock()
	defer w.set.mu.Unlock()
	w.seen = w.set.leaders()
}

// Changed holds a token when the leaders differ from those at the last Mark.
func (w *LeaderWatch) Changed() <-chan struct{} { return w.watcher.Woken() }

// Published reports that the views name the leaders of the last Mark.
func (w *LeaderWatch) Published() { w.set.mu.Update(func() { w.set.published = w.seen }) }

// Close ends the watch.
func (w *LeaderWatch) Close() { w.set.mu.Unwatch(w.watcher) }

// GiveWay gives up leadership because the server is lost, unless no other voter has a database.
func (set *Set) GiveWay(why error) {
	if !set.main.transfers.decide(succession.LostServer, set.main.group.Status().Membership).GivesWay {
		return
	}
	for _, s := range set.All() {
		s.group.Resign(OutOfService(why))
	}
}

// Names lists the shards that take part, main first, and returns a channel that is closed when there may be
// another shard. No shard is ever removed.
func (set *Set) Names() (names []string, changed <-chan struct{}) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.running {
		names = append(names, s.name)
	}
	return names, set.nextRoute()
}

// Schemas lists the schemas of a shard, without those that are joining it. It returns none for main, and for an unknown shard.
func (set *Set) Schemas(shard string) []string {
	set.mu.Lock()
	defer set.mu.Unlock()
	if s := set.named(shard); s != nil {
		return s.placed.Unadmitted().Except(s.placed.Schemas)
	}
	return nil
}

// Joining lists the schemas that main's log has given to a shard, and whose writes that shard is not known to take yet.
func (set *Set) Joining(shard string) []string {
	set.mu.Lock()
	defer set.mu.Unlock()
	if s := set.named(shard); s != nil {
		return s.placed.Unadmitted().Schemas()
	}
	return nil
}

// route returns the named shard, and the shard whose log orders its commits. Both are nil if the shard does not
// take part. moved is closed when another log may order the commits.
func (set *Set) route(shard string) (s, log *Shard, moved <-chan struct{}) {
	set.mu.Lock()
	defer set.mu.Unlock()
	moved = set.nextRoute()
	if s = set.named(shard); s == nil || !slices.Contains(set.running, s) {
		return nil, nil, moved
	}
	if s.Apart() {
		return s, s, moved
	}
	return s, set.main, moved
}

// Folded reports whether main's log orders the commits of a secondary shard.
func (set *Set) Folded(shard string) bool {
	s, log, _ := set.route(shard)
	return s != log
}

// Leader returns the region that leads the log with a shard's commits, as far as known.
// One of the channels is closed when that may have changed.
func (set *Set) Leader(shard string) (region string, changed, moved <-chan struct{}) {
	_, log, moved := set.route(shard)
	if log == nil {
		return "", nil, moved
	}
	changed = log.group.StatusChanged()
	st := log.group.Status()
	m, _ := st.Membership.Member(st.Leader) // none: no leader is known
	return m.Region, changed, moved
}

// OwnTerm reports whether this region leads the log with a shard's commits. The ballots of two logs cannot be compared, so
// the order of the shard's terms begins with the slot of main's log that has last placed the shard.
func (set *Set) OwnTerm(shard string) (order [3]uint64, leads bool) {
	s, log, _ := set.route(shard)
	if log == nil {
		return order, false
	}
	st := log.group.Status()
	set.mu.Lock()
	defer set.mu.Unlock()
	return [3]uint64{uint64(s.placed.Decided), st.Ballot.Counter, uint64(st.Ballot.Replica)}, st.Role == paxosgroup.Leader && s.Apart() == (s == log)
}

// Opened returns when this region last learned from a log that a region has begun a term there, or zero if it has not.
func (set *Set) Opened(region string) (at time.Time) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.running {
		if opened := s.view.openedAt[region]; opened.After(at) {
			at = opened
		}
	}
	return at
}

// TakesWrites reports whether clients can write in a shard in this region now.
func (set *Set) TakesWrites(shard string) bool {
	s, log, _ := set.route(shard)
	if log == nil {
		return false
	}
	st := log.group.Status()
	if st.Role != paxosgroup.Leader || st.LeaseUntil <= log.set.now() {
		return false
	}
	set.mu.Lock()
	defer set.mu.Unlock()
	// The gate of a shard that was folded opens when the database records that.
	return log.role.open && log.role.proposing == st.Ballot && (s == log || s.recorded >= s.placed.Decided)
}
