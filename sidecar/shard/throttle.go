package shard

import (
	"context"
	"fmt"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/replay"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
)

// A region can lead once its database has applied the log. If replay is slower than the
// writers, the time without a leader after a failure grows with every minute of load.
// So a leader whose followers fall behind delays the confirmation of commits: each
// client waits for its own commit, so that together they write no faster than the
// others replay.
const (
	paceInterval = 100 * time.Millisecond
	paceShare    = 2               // the delay is the lag beyond its limit, divided by this,
	paceMax      = time.Second     // and at most this: writes are slowed, not stopped
	standsAfter  = 5 * time.Second // replay that has not moved for this long counts only if its region says that it is at work
)

// pacer tells a leader how far behind the databases are that it needs.
type pacer struct {
	seen map[paxosgroup.ReplicaID]progress
}

type progress struct {
	applied paxosgroup.Slot
	moved   time.Time // when replay was last seen to get that far; zero: not yet
}

// lag returns the lag of the slowest database in the fastest majority, which includes
// the leader's own. A database that is behind and does not move is left out if its region
// is down, stopped or being re-seeded, because slower writes would not help. One that
// follows counts, however long a batch takes. Also left out is one whose sidecar
// has just started: it reports slot 0 until it knows its database, and then where that
// stands. behind returns how long ago the slot after the given one was chosen.
func (p *pacer) lag(st paxosgroup.Status, others followers, now time.Time, behind func(applied paxosgroup.Slot) time.Duration) time.Duration {
	if p.seen == nil {
		p.seen = make(map[paxosgroup.ReplicaID]progress)
	}
	var lags []time.Duration
	for _, peer := range st.Peers {
		if m, ok := st.Membership.Member(peer.ID); !ok || m.Kind != paxosgroup.Voter {
			continue
		}
		was := p.seen[peer.ID]
		if peer.Applied != was.applied {
			moved := now
			if was.applied == 0 || peer.Applied < was.applied {
				moved = time.Time{}
			}
			was = progress{peer.Applied, moved}
			p.seen[peer.ID] = was
		}
		if lag := behind(peer.Applied); lag == 0 || now.Sub(was.moved) < standsAfter || peer.Applied != 0 && others.replaying(peer.ID) {
			lags = append(lags, lag)
		}
	}
	needed := cluster.DatabasesOf(st.Membership) / 2 // beside the leader's own
	if needed == 0 || len(lags) == 0 {
		return 0
	}
	slices.Sort(lags)
	return lags[min(needed, len(lags))-1]
}

// slowed says that replay is behind, names the table that keeps it there if one does, and says
// how to look at it; "": it is not behind. The caller holds mu.
func (s *Shard) slowed(lag time.Duration) (text, fix string) {
	if lag <= s.cfg.Replay.MaxLag || s.session == nil {
		return "", ""
	}
	table, part := s.session.replay.Slowest()
	if part < 0.5 {
		return fmt.Sprintf("replay is %v behind", lag.Round(time.Second)), followStatus
	}
	return fmt.Sprintf("replay is %v behind, and table %s takes %.0f %% of its time", lag.Round(time.Second), table, 100*min(part, 1)),
		`psql -c '\d+ ` + table + `'   # has it a primary key, or an index that tells most rows apart?`
}

// heldUp names the session whose lock has held up replay for longer than the given time, and
// how to end it; "": none has. Shorter waits are normal: they end by themselves.
func heldUp(b *replay.Blocker, longer time.Duration) (text, fix string) {
	if b == nil {
		return "", ""
	}
	waited := time.Since(b.Since)
	if waited <= longer {
		return "", ""
	}
	return fmt.Sprintf("replay has waited %v for a lock of session %d of user %s (application %q, %s)", waited.Round(time.Second), b.PID, b.User, b.Application, b.State),
		fmt.Sprintf("SELECT pg_terminate_backend(%d);", b.PID)
}

// pace delays commits while replay cannot keep up with them.
func (se *session) pace(ctx context.Context) error {
	tick := time.NewTicker(paceInterval)
	defer tick.Stop()
	pacers := make(map[*Shard]*pacer)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		now := time.Now()
		var lag time.Duration // of the slowest shard: they share the stream of confirmations
		for _, s := range se.all() {
			st := s.group.Status()
			if pacers[s] == nil {
				pacers[s] = &pacer{}
			}
			se.mu.Lock()
			if st.Role == paxosgroup.Leader && s.state == admin.StateLeading {
				lag = max(lag, pacers[s].lag(st, s.followers(st), now, func(applied paxosgroup.Slot) time.Duration { return s.chosenAt.lag(applied, s.learned, now) }))
			}
			se.mu.Unlock()
		}
		wait := min(max(lag-se.cfg.Replay.MaxLag, 0)/paceShare, paceMax)
		se.mu.Lock()
		switch {
		case wait > 0 && se.paced == 0:
			se.log.Warn("replay is behind in a majority of the regions: delaying commits", "lag", lag, "lag_max", se.cfg.Replay.MaxLag)
		case wait == 0 && se.paced > 0:
			se.log.Info("replay caught up: commits are no longer delayed")
		}
		se.paced, se.lagging = wait, lag
		se.confirm()
		se.mu.Unlock()
	}
}
