package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
)

var errTermEnded = errors.New("a term of this region ended before the commit was confirmed")

// Confirmed waits until all earlier commits of a process of this region's server are confirmed: a
// majority of the regions has them, and, if applied is set, remote_apply_regions show them. An error
// says that this is not known.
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
	var unknown error
	err = r.region.mu.Await(ctx, func() (confirmed bool) {
		confirmed, unknown = r.region.confirmedTo(end, terms, applied)
		return confirmed || unknown != nil
	})
	if err := cmp.Or(err, unknown); err != nil {
		return err
	}
	return r.confirmations.Do(ctx, connect, func(ctx context.Context, conn *pgx.Conn) error { return notUndone(ctx, conn, process) })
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
