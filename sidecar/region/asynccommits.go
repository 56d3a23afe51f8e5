package region

import (
	"bytes"
	"fmt"
	"time"

	"quorate/replication/entry"
	"quorate/replication/verify"
)

// A COMMIT that waits is not visible to other sessions until it is confirmed. If it is
// visible before that, it has returned: its session has synchronous_commit = local or
// off, or its wait was cancelled. PostgreSQL does not report this in the stream, so the
// sidecar checks which of the commits in flight are visible.

const (
	suspenseMax    = 100              // commits checked at a time, the newest
	notWaitingTold = 10 * time.Minute // how long HEALTH mentions one after it was seen
)

// notWaiting is what is known of commits that return without waiting.
type notWaiting struct {
	settings string    // roles and databases configured that way; empty: none
	seen     time.Time // when one was last seen
	through  entry.LSN // commits up to here are not looked at any more
	before   time.Time // the server has restarted since the commits before this time, so no client waits for them
}

func (n notWaiting) String() string {
	if ago := time.Since(n.seen); ago < notWaitingTold {
		seen := fmt.Sprintf("a COMMIT returned %v ago before a majority of regions had it: its session has synchronous_commit = local or off, or someone cancelled its wait", ago.Round(time.Second))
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
	for _, prefix := range []string{entry.CommandPrefix + verify.Command, entry.GlobalsPrefix, entry.LevelPrefix, entry.AnalyzePrefix, entry.BuildsPrefix, entry.UnfinishedPrefix, entry.DatabasePrefix} {
		if bytes.Contains(body, []byte(prefix)) {
			return true
		}
	}
	return false
}

// inSuspense returns the newest transactions whose commits were captured and are not
// confirmed. Those from before the server's last start or crash have been visible since, also if their
// sessions were waiting then.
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
