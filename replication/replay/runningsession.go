package replay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/replication/pgsession"
	"quorate/tick"
)

// This file has the beginning and the two ends of the session of a Running.

// connect opens the session. It needs an origin of its own, by which the fence and capture know replay.
func (r *Running) connect(ctx context.Context) error {
	s := r.session
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ConnectTimeout)
	defer cancel()
	settings := s.cfg.settings()
	settings["client_connection_check_interval"] = "1000" // or a long command would outlive a sidecar that is killed
	conn, err := s.cfg.open(ctx, "", settings)
	if err != nil {
		return fmt.Errorf("connect to the local database: %w", err)
	}
	s.conn, s.plans = conn, newPlanCache(new(int))
	s.replayPID.Store(conn.PgConn().PID())
	const free = `SELECT coalesce(current_setting('max_active_replication_origins', true), current_setting('max_replication_slots'))::int
		- (SELECT count(*) FROM pg_replication_origin_status WHERE external_id <> $1)`
	var origins int
	if err := conn.QueryRow(ctx, free, s.cfg.Origin).Scan(&origins); err != nil {
		return fmt.Errorf("count the free replication origins: %w", err)
	}
	if origins <= originsSpare {
		return errors.New("too few replication origins are free: raise max_replication_slots or, from PostgreSQL 18 on, max_active_replication_origins")
	}
	_, err = s.setup(ctx, conn)
	return err
}

// end ends the session, also in the middle of a command, and gives its origin back to the server.
func (r *Running) end(ctx context.Context) error {
	s := r.session
	if s.conn == nil {
		return nil
	}
	s.drop()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endWithin)
	defer cancel()
	for {
		err := r.tryToEnd(ctx)
		if !isCode(err, "55006") || tick.Sleep(ctx, 5*time.Millisecond) != nil { // the session still has the origin
			return err
		}
	}
}

func (r *Running) tryToEnd(ctx context.Context) error {
	s := r.session
	admin, err := r.parent.adminConn(ctx)
	if err != nil {
		return err
	}
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	_, err = pgsession.TerminateOwn(ctx, admin.PgConn(), "SELECT pid FROM pg_stat_get_activity($1) WHERE application_name = left($2, 63)", fmt.Sprint(s.replayPID.Load()), s.cfg.ApplicationName)
	if err == nil {
		_, err = admin.Exec(ctx, "SELECT pg_replication_origin_drop($1) WHERE pg_replication_origin_oid($1) IS NOT NULL", s.cfg.Origin)
	}
	return err
}

// adopt commits a transaction in the session that has applied it ahead, and reports whether that has happened.
// Otherwise nothing of it is applied. The caller holds mu.
func (s *Session) adopt(ctx context.Context, t *Transaction) (committed bool, err error) {
	r := t.Begun
	defer r.Abandon("")
	r.mu.Lock()
	r.bodies, r.commit = append(r.bodies, t.Rest...), t
	r.mu.Unlock()
	signal(r.added)
	s.running.awaited.Store(r.session)
	defer s.running.awaited.Store(nil)
	select {
	case <-r.finished:
	case <-r.stopped:
	case <-ctx.Done():
		return false, ctx.Err()
	}
	s.running.committing.Lock()
	defer s.running.committing.Unlock()
	if r.Ended() {
		return false, nil
	}
	s.running.schema.Add(1)
	if r.changesSchema.Load() {
		defer s.abandonSchemaChanges(r)
	}
	err = s.commitIn(ctx, r.session, t)
	if err == nil {
		return true, s.forgetPlans(ctx)
	}
	// Only the origin knows now. Once this session has it again, the other one cannot commit any more.
	s.cfg.Logger.Warn("cannot commit a large transaction in the session that has applied it", "slot", t.Slot, "err", shown(err))
	s.drop()
	if err := r.end(ctx); err != nil {
		return false, err
	}
	progress, err := s.standAgain(ctx)
	if err != nil || progress == t.Slot {
		return err == nil, err
	}
	return false, s.standsWhereItWas(progress)
}

// commitIn lends the origin to another session for its commit, so that rows and position are in one commit record.
func (s *Session) commitIn(ctx context.Context, other *Session, t *Transaction) error {
	const release, take = "SELECT pg_replication_origin_session_reset()", "SELECT pg_replication_origin_session_setup($1)"
	if _, err := s.conn.Exec(ctx, release); err != nil {
		return err
	}
	if _, err := other.conn.Exec(ctx, release); err != nil {
		return err
	}
	if _, err := other.conn.Exec(ctx, take, s.cfg.Origin); err != nil {
		return err
	}
	if err := s.noteCommits(ctx, other.conn, []Transaction{*t}, nil); err != nil {
		return err
	}
	other.notesMoves = s.notesMoves
	if _, err := other.commit(ctx, t, true); err != nil {
		return err
	}
	if _, err := other.conn.Exec(ctx, release); err != nil {
		return err
	}
	_, err := s.conn.Exec(ctx, take, s.cfg.Origin)
	return err
}

// shown returns an error without the values of rows.
func shown(err error) error {
	if conflict, ok := errors.AsType[*ConflictError](err); ok {
		return fmt.Errorf("the database has refused a change of table %q", conflict.Table)
	}
	return pgsession.RedactError(err)
}
