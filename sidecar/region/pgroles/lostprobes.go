package pgroles

import (
	"context"

	"quorate/replication/globals"
	"quorate/replication/internals"
)

// Where a probe of the feature internals.Roles has failed, the sidecar cannot read a waiting commit,
// or cannot find it in the WAL. It cannot replicate a command on roles before its COMMIT returns
// then. Gateways refuse such commands. The Vetter ends the sessions that run one all the same, and
// holds up no other commit.

// Lost reports whether a server has failed such a probe.
func Lost(probed internals.Report) bool {
	return probed.Failed(internals.SnapshotFile) || probed.Failed(internals.WALCatalogs) || probed.Failed(internals.WaitingCommit)
}

// newWatcher returns nil if this server's WAL is not understood.
func (v *Vetter) newWatcher(ctx context.Context) (*globals.Watcher, error) {
	if v.probed.Failed(internals.WALCatalogs) {
		return nil, nil
	}
	watcher, err := globals.NewWatcher(ctx, v.committed.Exporter, uint64(v.redelivered))
	if err == nil && Lost(v.probed) {
		watcher.OnlyCertain()
	}
	return watcher, err
}

// roundWithoutRoles is round for such a server.
func (v *Vetter) roundWithoutRoles(ctx context.Context) (done bool, err error) {
	if v.watcher != nil {
		found, _, err := v.watcher.Commits(ctx) // where the WAL cannot be followed, the locks still tell
		if err != nil {
			return false, err
		}
		v.suspects = append(v.suspects, found...)
	}
	writers, err := v.committed.RoleWriters(ctx)
	if err != nil {
		return false, err
	}
	if len(v.suspects) == 0 && len(writers) == 0 {
		return true, nil
	}
	term, follows := v.standing()
	if term.IsZero() && !follows {
		return false, nil // ending a session would show its commit, of which it is not known whether it counts
	}
	ended, err := v.committed.EndTransactions(ctx, append(writers, v.suspects...))
	if err != nil {
		return false, err
	}
	if ended > 0 {
		v.log.Warn("terminated sessions that changed roles or settings, because this server has failed a probe: see paxosctl status", "sessions", ended)
	}
	if term.IsZero() {
		v.mu.Update(func() { v.carried.refused = true })
	} else if done, err = v.replicate(ctx, term); !done || err != nil { // what has committed stands
		return false, err
	}
	v.suspects = nil
	return true, nil
}
