package internals

import (
	"context"
	"errors"
	"time"

	"quorate/replication/catalog"
)

// TryWaitingCommit tries that the rows of a commit that waits for the synchronous standby are visible
// in an edited snapshot. The caller is that standby, and confirms nothing meanwhile. SnapshotFile must
// have passed.
func TryWaitingCommit(ctx context.Context, connect Connect) (Report, error) {
	return try(ctx, connect, []probe{waitingCommit("INSERT INTO pg_description VALUES (0, 0, 1, 'a probe of Quorate')")})
}

// waitingRow is the row of that probe. It describes no object, so it is harmless if a crash leaves it.
const waitingRow = "FROM pg_description WHERE objoid = 0 AND classoid = 0 AND objsubid = 1"

// errNoWait is why that probe has no verdict on a server where COMMIT returns at once.
var errNoWait = errors.New("its COMMIT did not wait")

func waitingCommit(insert string) probe {
	return probe{WaitingCommit, Roles, func(ctx context.Context, s *sessions) error {
		// The index keeps the reader away from the rows of other sessions.
		if _, err := s.second.Exec(ctx, "SET enable_seqscan = off; DELETE "+waitingRow); err != nil {
			return err
		}
		xid, err := s.takeXid(ctx)
		if err != nil {
			return err
		}
		pid := s.third.PgConn().PID()
		committed := make(chan error, 1)
		go func() {
			_, err := s.third.Exec(ctx, "SET LOCAL synchronous_commit = on; "+insert+"; COMMIT")
			committed <- err
		}()
		verdict := readWaitingRow(ctx, s, pid, xid, func() bool { return len(committed) > 0 })
		_, _ = s.first.Exec(ctx, "ROLLBACK") // try reports a lost session
		_, _ = s.second.Exec(ctx, "ROLLBACK")
		if _, err := s.first.Exec(ctx, "SELECT pg_cancel_backend($1::int)", pid); err != nil {
			_ = s.third.PgConn().Conn().Close() // nothing else would end the wait
		}
		if err := <-committed; err != nil {
			return err
		}
		if _, err := s.second.Exec(ctx, "DELETE "+waitingRow); verdict == nil {
			return err
		}
		return verdict
	}}
}

func readWaitingRow(ctx context.Context, s *sessions, pid uint32, xid uint64, ended func() bool) error {
	for begun := time.Now(); ; time.Sleep(time.Millisecond) {
		waits, err := catalog.Blocked(ctx, s.first, pid)
		if err != nil {
			return err
		}
		if waits {
			break
		}
		if ended() || time.Since(begun) > probeWithin {
			return errNoWait
		}
	}
	if err := (&catalog.Committed{Exporter: s.first, Importer: s.second}).Include(ctx, []uint64{xid}); err != nil {
		return err
	}
	var visible bool
	if err := s.second.QueryRow(ctx, "SELECT EXISTS (SELECT "+waitingRow+")").Scan(&visible); err != nil || visible {
		return err
	}
	return errors.New("a commit that waits for its synchronous standby is not in the commit log yet")
}
