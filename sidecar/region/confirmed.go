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

const askVisible = "SELECT ARRAY(SELECT x FROM unnest($1::int8[]) x WHERE pg_visible_in_snapshot(x::text::xid8, quorate.own_snapshot()))"

var errTermEnded = errors.New("a term of this region ended before the commit was confirmed")

// Confirmed waits until all earlier commits of a process of this region's server are confirmed: a
// majority of the regions has them, and, if applied is set, remote_apply_regions show them. An error
// says that this is not known.
//
// The server does not tell whose a commit is. But one that has returned to its session is visible, so Confirmed does not
// wait for those that the server still hides.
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
	// await returns when all up to end is confirmed, or all except some commits that enough accepts.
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
