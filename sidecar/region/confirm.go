package region

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/verify"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/pacing"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

const askVisible = "SELECT ARRAY(SELECT x FROM unnest($1::int8[]) x WHERE pg_visible_in_snapshot(x::text::xid8, quorate.own_snapshot()))"

var errTermEnded = errors.New("a term of this region ended before the commit was confirmed")

// Confirmed waits until all earlier commits of a process of this region's server are confirmed: a majority of the
// regions has them, and, if applied is set, remote_apply_regions show them. An error says that this is not known.
//
// The server does not tell which session has made a commit. But a commit that has returned to its session is visible, so
// Confirmed does not wait for the commits that the server still hides.
func (r Routes) Confirmed(ctx context.Context, process uint32, applied bool) error {
	terms, se := r.region.shards.Terms(), r.region.main.Snapshot().Session
	if se == nil || len(terms) == 0 {
		return &admin.NotLeaderError{Leader: r.region.main.Leader()}
	}
	connect := func(ctx context.Context) (*pgx.Conn, error) { return se.Server().Connect(ctx, purpose.Confirmation) }
	var end entry.LSN
	err := r.confirmations.Do(ctx, connect, func(ctx context.Context, conn *pgx.Conn) (err error) {
		end, err = catalog.Nudge(ctx, conn)
		return err
	})
	if err != nil {
		return err
	}
	// await returns when everything up to end is confirmed, or when enough accepts the commits that are still pending.
	await := func(enough func(pending []uint64) bool) (pending []uint64, _ error) {
		var unknown error
		err := r.region.mu.Await(ctx, func() (done bool) {
			pending = nil
			if done, unknown = r.region.confirmedTo(end, terms, applied); !done && !applied && r.region.confirms() {
				pending, done = r.region.ledger.CommitsTo(end)
				done = done && enough(pending)
			}
			return done || unknown != nil
		})
		return pending, cmp.Or(err, unknown)
	}
	pending, err := await(func([]uint64) bool { return true })
	if err == nil && len(pending) > 0 {
		var visible []uint64
		err = r.confirmations.Do(ctx, connect, func(ctx context.Context, conn *pgx.Conn) error {
			return conn.QueryRow(ctx, askVisible, pending).Scan(&visible)
		})
		if err == nil {
			slices.Sort(visible)
			_, err = await(func(pending []uint64) bool { return !overlap(pending, visible) })
		}
	}
	if err != nil {
		return err
	}
	return r.confirmations.Do(ctx, connect, func(ctx context.Context, conn *pgx.Conn) error { return notUndone(ctx, conn, process) })
}

// overlap reports whether two lists have a transaction in common.
func overlap(xids, sorted []uint64) bool {
	return slices.ContainsFunc(xids, func(xid uint64) bool {
		_, found := slices.BinarySearch(sorted, xid)
		return found
	})
}

// confirms reports whether the ledger alone decides what is confirmed. The caller holds mu.
func (r *Region) confirms() bool {
	return r.stream != nil && !r.held && !r.unwatched && r.shards.Directory().Decided()
}

// Unconfirmed reports whether one of some transactions is known to have committed in this region's server, and
// is not effective yet. The server releases a COMMIT only afterwards, unless it does not wait.
func (r Routes) Unconfirmed(xids []uint64) bool {
	r.region.mu.Lock()
	defer r.region.mu.Unlock()
	pending := r.region.ledger.Pending
	for i := range pending {
		if p := &pending[i]; slices.Contains(xids, p.Header.Xid) && p.Unresolved() {
			return true
		}
	}
	return false
}

// notUndone returns an error if commits of a process may have been undone, in a term that was over before
// the gateway asked. A repair terminates every session first, but does not wait for one that drops its temporary
// objects. So the process must still run, and must not have been terminated. The caller knows that its session was
// opened by this sidecar, and not by one that ran before.
func notUndone(ctx context.Context, conn *pgx.Conn, process uint32) error {
	if process == 0 {
		return nil // a gateway of 33c92d7 does not name it
	}
	var session string
	var signalled bool
	err := conn.QueryRow(ctx, "SELECT coalesce((SELECT "+pgsession.Name+" FROM pg_stat_get_activity($1) t), '')", int32(process)).Scan(&session)
	if err == nil {
		signalled, err = pgsession.IsSignalled(ctx, session)
	}
	if err != nil {
		return fmt.Errorf("check that the session still runs: %w", err)
	}
	if session == "" || signalled {
		return errors.New("the session ended before its commit was confirmed")
	}
	return nil
}

// confirmedTo reports whether the server was told that everything up to a position is confirmed.
// Once a term has ended that may also mean that a commit was undone. The caller holds mu.
func (r *Region) confirmedTo(end entry.LSN, terms map[*shard.Shard]paxosgroup.Ballot, applied bool) (bool, error) {
	for s, term := range terms {
		if s.Proposing() != term {
			return false, errTermEnded
		}
	}
	switch {
	case r.stream == nil:
		return false, nil
	case applied:
		return r.stream.Applied() >= end, nil
	}
	return r.stream.Confirmed() >= end, nil
}

// EffectiveTo reports whether main's commits up to a position are captured and effective. The caller holds mu.
func (r *Region) EffectiveTo(end entry.LSN) bool {
	first := slices.IndexFunc(r.ledger.Pending, func(p shard.Position) bool {
		return p.Of == r.main.Account() && p.LSN > r.main.Account().Judged()
	})
	return r.ledger.Captured >= end && !r.ledger.Full && (first < 0 || r.ledger.Pending[first].LSN > end)
}

var errNotConfirmable = errors.New("the connection to PostgreSQL has ended, or the database must be repaired")

// LeadsOneLog implements earlycommit.Region.
func (r Routes) LeadsOneLog() bool {
	r.region.mu.Lock()
	defer r.region.mu.Unlock()
	led := 0
	for _, s := range r.region.shards.Running() {
		switch {
		case s.Writable():
			led++
		case !s.Settled() || s.FenceOpen() || !s.Proposing().IsZero() || s.State() == admin.StatePromoting:
			return false
		}
	}
	return led == 1
}

// Confirmations implements earlycommit.Region. Commits are undone only between two connections, and only after the
// database was found divergent. Until then, confirmed means effective.
func (r Routes) Confirmations(ctx context.Context) (func(context.Context, entry.LSN) error, error) {
	region := r.region
	var c *connection
	if err := region.mu.Await(ctx, func() bool {
		c = region.conn
		return c != nil && region.stream != nil && region.Divergence() == ""
	}); err != nil {
		return nil, err
	}
	return func(ctx context.Context, end entry.LSN) error {
		var lost bool
		err := region.mu.Await(ctx, func() bool {
			lost = region.conn != c || region.stream == nil || region.Divergence() != ""
			return lost || region.stream.Confirmed() >= end
		})
		if lost {
			return errNotConfirmable
		}
		return err
	}, nil
}

// A COMMIT that waits is not visible to other sessions until it is confirmed. If it is
// visible before that, it has returned: its session has synchronous_commit = local or
// off, or its wait was cancelled. PostgreSQL does not report this in the stream, so the
// sidecar checks which of the commits in flight are visible.

const (
	suspenseMax    = 100              // how many of the newest commits are checked at a time
	notWaitingTold = 10 * time.Minute // how long HEALTH mentions such a commit after it was seen
)

// notWaiting is what is known of commits that return without waiting.
type notWaiting struct {
	settings string    // the roles and databases that are configured not to wait; empty if there are none
	seen     time.Time // when such a commit was last seen
	through  entry.LSN // commits up to here are not looked at any more
	before   time.Time // the server has restarted since the commits before this time, so no client waits for them
}

func (n notWaiting) String() string {
	if ago := time.Since(n.seen); ago < notWaitingTold {
		seen := fmt.Sprintf("a COMMIT returned %v ago before a majority of regions had it: its session has synchronous_commit = local or off, "+
			"or someone cancelled its wait", ago.Round(time.Second))
		if n.settings != "" {
			seen += "; " + n.settings
		}
		return seen
	}
	return n.settings
}

// announces reports whether a transaction is one with which the sidecar itself tells
// the other regions something, without waiting: parts of a comparison, roles, the log
// level.
func announces(body []byte) bool {
	for _, prefix := range []string{entry.CommandPrefix + verify.Command, entry.GlobalsPrefix, entry.LevelPrefix, entry.AnalyzePrefix, entry.BuildsPrefix,
		entry.UnfinishedPrefix, entry.DatabasePrefix} {
		if bytes.Contains(body, []byte(prefix)) {
			return true
		}
	}
	return false
}

// inSuspense returns the newest transactions whose commits were captured and are not confirmed. It leaves out the
// commits from before the server's last start or crash, which have been visible since, also if their sessions were
// waiting then.
func (r *Region) inSuspense(started time.Time) []uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	xids := []uint64{}
	for i := len(r.ledger.Pending) - 1; i >= 0 && len(xids) < suspenseMax; i-- {
		p := &r.ledger.Pending[i]
		// Where this region does not lead, sessions may have been terminated while they
		// waited, and their clients know that.
		if p.Of != nil && !r.shards.OfGroup(p.Of.Group).Proposing().IsZero() && !p.Unawaited && p.LSN > r.notWaiting.through && p.Header.CommitTime.After(started) {
			xids = append(xids, p.Header.Xid)
		}
	}
	return xids
}

// noteNotWaiting records transactions that were visible a moment ago, if they are still
// not confirmed.
func (r *Region) noteNotWaiting(visible []uint64) {
	if len(visible) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.ledger.Pending {
		p := &r.ledger.Pending[i]
		for _, xid := range visible {
			if p.Of != nil && p.Header.Xid == xid {
				r.notWaiting.seen, r.notWaiting.through = time.Now(), max(r.notWaiting.through, p.LSN)
				r.metrics.notWaiting.Inc()
			}
		}
	}
}

const (
	// appliedEvery is the interval between checks of what the other regions have
	// applied. They report it in every answer to the leader, and a group's Status may
	// be as old as this.
	appliedEvery = 5 * time.Millisecond
	// HEALTH names a region when commits have waited for it for longer than
	// unappliedLong.
	unappliedLong = time.Second
)

// unapplied is the slowest of remote_apply_regions, while not all of them have applied
// what PostgreSQL was told is flushed; otherwise it is zero.
type unapplied struct {
	region string
	to     entry.LSN // the region has applied all commits up to here
	since  time.Time // since when it has applied no more
}

// remoteApply reports whether remote_apply_regions names any region.
func (c *connection) remoteApply() bool { return len(c.cfg.Current().RemoteApplyRegions) > 0 }

// confirmApplied tells PostgreSQL up to where all of remote_apply_regions have applied its commits, until ctx
// ends. A COMMIT of a session with synchronous_commit = remote_apply waits for this report.
func (c *connection) confirmApplied(ctx context.Context) error {
	for {
		changed := c.cfg.Changed()
		var due <-chan time.Time
		if c.remoteApply() {
			due = time.After(appliedEvery)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-due:
		case <-changed: // without regions, the step below releases the commits that wait
		}
		shards := c.shards.All()
		statuses := make([]paxosgroup.Status, len(shards))
		for i, s := range shards {
			statuses[i] = s.Group().Status()
		}
		c.mu.Lock()
		if c.region.stream != nil {
			confirmed := c.region.stream.Confirmed()
			to, behind := c.shards.AppliedInAll(shards, statuses)
			c.region.stream.ConfirmApplied(min(to, confirmed))
			c.shards.Waits().Applied(min(to, confirmed), c.region.unapplied.region, time.Now())
			c.mu.Notify()
			switch {
			case to >= confirmed:
				c.region.unapplied = unapplied{}
			case c.region.unapplied.region != behind || c.region.unapplied.to != to:
				c.region.unapplied = unapplied{behind, to, time.Now()}
			}
		}
		c.mu.Unlock()
	}
}

// A region can lead once its database has applied the log. If replay is slower than the
// writers, the time without a leader after a failure grows with every minute of load.
// So a leader whose followers fall behind delays the confirmation of commits: each
// client waits for its own commit, so that together they write no faster than the
// others replay.
const paceInterval = 100 * time.Millisecond

// throttle delays commits while replay cannot keep up with them.
func (c *connection) throttle(ctx context.Context) error {
	var meter shard.LagMeter
	for {
		pause, cancel := c.server.Gauge.Pause(ctx, paceInterval)
		<-pause.Done()
		cancel()
		if ctx.Err() != nil {
			return nil
		}
		lag := meter.Measure(c.shards, time.Now()) // all shards share the stream of confirmations
		wait := pacing.Delay(lag, c.cfg.Replay.MaxLag)
		c.mu.Lock()
		switch {
		case wait > 0 && c.region.paced == 0:
			c.log.Warn("replay is behind in a majority of the regions: delaying commits", "lag", lag, "lag_max", c.cfg.Replay.MaxLag)
		case wait == 0 && c.region.paced > 0:
			c.log.Info("replay caught up: commits are no longer delayed")
		}
		c.region.paced = wait
		if wait > 0 {
			text := fmt.Sprintf("commits take up to %v longer: replay in other regions is %v behind", wait.Round(time.Millisecond), lag.Round(time.Millisecond))
			c.region.health.Set(health.Throttled, health.Of(text, health.FollowStatus))
		} else {
			c.region.health.Clear(health.Throttled)
		}
		c.region.Confirm()
		c.mu.Notify()
		c.mu.Unlock()
	}
}
