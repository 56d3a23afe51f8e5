package database

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/statistics"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

// PostgreSQL neither drops, renames nor copies a database that has a stream or another session. So the leader lets go of
// it for one command. It sends what the command has done, and then takes the database back if it is still there.

const (
	// clientsWithin is how long other sessions may take to leave, as in PostgreSQL.
	clientsWithin = 5 * time.Second
	// yieldWithin bounds the wait for commits in flight, and releaseWithin all that precedes the command.
	yieldWithin   = 2 * time.Second
	releaseWithin = 30 * time.Second
	// takeBackRetry is the pause after a database could not be connected again, and takeBackWithin is how long the command's
	// client waits for that. After so long a failure is logged, and the pause is takeBackRetryMax.
	takeBackRetry    = 100 * time.Millisecond
	takeBackWithin   = 30 * time.Second
	takeBackRetryMax = 2 * time.Second
	// holdersWithin is how long a session may keep the sidecar out of a database after the end of its release.
	holdersWithin = time.Second
	// recallWithin bounds one wait of the vetting for the return of a database.
	recallWithin = 3 * time.Second
)

// Release describes the command that a database is released for.
type Release struct {
	Name    string
	Process uint32 // of the server, which runs the command
	NewName string // it is a renaming
	Force   bool   // it is DROP DATABASE WITH (FORCE)
	Copy    bool   // the database is the template of a CREATE DATABASE
}

// release is one that a command of this connection has asked for. The monitor guards it.
type release struct {
	copied  bool     // see Release.Copy
	present []uint32 // the server's databases before the command, and the copies that were dealt with
}

// Release disconnects from a further database until end is called. A refusal is a *pgconn.PgError. It does nothing for
// a database that is local or missing, nor for a role whose command PostgreSQL will refuse.
func (s *Set) Release(ctx context.Context, r Release) (end func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, releaseWithin)
	defer cancel()
	defer context.AfterFunc(s.ended, cancel)()
	defer func() {
		if err != nil && s.ended.Err() != nil {
			err = refusal("40001", "Repeat the command. To end the sessions of a database, use DROP DATABASE WITH (FORCE): pg_terminate_backend would end the sidecar's too.",
				"cannot drop, rename or copy database %q, because the sidecar has lost its connection to the server", r.Name)
		}
	}()
	if r.Name == s.cfg.Server.DatabaseName() {
		return nil, refusal("55006", "It is the database of postgres.dsn, which has the cluster's own records. Use pg_dump to copy it.",
			"cannot drop, rename or copy database %q, which is the first one of the cluster", r.Name)
	}
	d, own, err := s.claim(ctx, r)
	if d == nil {
		return func() {}, err
	}
	giveUp := func() {
		s.mu.Update(func() {
			if s.releases[d.ID] == own {
				delete(s.releases, d.ID)
			}
		})
	}
	if released, err := s.release(ctx, d, own, r); !released {
		giveUp()
		return func() {}, err
	}
	return func() {
		giveUp()
		ctx, cancel := context.WithTimeout(s.ended, takeBackWithin)
		defer cancel()
		_ = s.mu.Await(ctx, func() bool { // otherwise clients are refused for a little longer
			return s.releases[d.ID] != nil || !s.isReleased(d.ID)
		})
	}, nil
}

// claim waits for other commands on the same database. It returns nil if that is no further one of a leader.
func (s *Set) claim(ctx context.Context, r Release) (d *Database, own *release, err error) {
	for d == nil {
		err := s.mu.Await(ctx, func() bool { _, final := s.Lookup(r.Name); return final })
		if err != nil {
			return nil, nil, refusal("55006", "Repeat the command.", "database %q is in use by another command", r.Name)
		}
		s.mu.Lock()
		record, _ := s.named(r.Name)
		further, final := s.Lookup(r.Name)
		writable := s.cfg.Region.Standing().Writable
		if further && final && writable {
			d, own = s.WithID(record.ID), &release{copied: r.Copy}
			s.releases[record.ID] = own
		}
		s.mu.Unlock()
		if !further {
			return nil, nil, nil
		}
		if !writable {
			return nil, nil, refusal("25006", "Repeat the command through a gateway.", "cannot drop, rename or copy database %q in a region that does not lead", r.Name)
		}
	}
	return d, own, nil
}

func (s *Set) release(ctx context.Context, d *Database, own *release, r Release) (released bool, err error) {
	term := s.standing().Proposing
	first, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return false, err
	}
	defer pgsession.Close(first)
	if may, err := mayRelease(ctx, first, d, r); !may {
		return false, err
	}
	census, err := catalog.TakeCensus(ctx, first)
	if err != nil || census.WithOID(d.OID) == nil {
		return false, err
	}
	if err := s.yield(ctx, d, r.Force); err != nil {
		return false, err
	}
	if err := s.drain(ctx, first, term); err != nil {
		return false, errors.Join(err, s.reopen(d))
	}
	// From here on there is no way back but a new connection. It is not for the client to cause that.
	lasting, cancel := context.WithTimeout(s.ended, releaseWithin)
	defer cancel()
	s.mu.Update(func() {
		s.unvetted[d.ID] = census.WithOID(d.OID).Stamp
		for _, p := range census.Present {
			own.present = append(own.present, p.OID)
		}
	})
	if err := s.letGo(lasting, first, d, term); err != nil {
		s.fail(fmt.Errorf("release database %s: %w", d.Name, err))
		return false, err
	}
	// PostgreSQL does not wait for a replication slot that is in use. If this fails, the database is only taken back.
	if err := catalog.EndOwnSessions(ctx, first, d.Name); err != nil {
		s.cfg.Logger.Warn("a command on a database is refused, because the sidecar's sessions in it have not ended", "database", d.Name, "err", err)
		return false, refusal("55006", "Repeat the command.", "database %q is being accessed by sessions of the sidecar that have not ended yet", d.Name)
	}
	return true, nil
}

// mayRelease reports whether PostgreSQL would run the command if the sidecar were not connected.
func mayRelease(ctx context.Context, first *pgx.Conn, d *Database, r Release) (bool, error) {
	for begun := time.Now(); ; {
		use, err := catalog.UseOf(ctx, first, d.OID, r.Process)
		switch {
		case err != nil || !use.Owns && !(r.Copy && use.Template) || use.Inside && !r.Copy:
			return false, err
		case use.Template && !r.Copy && r.NewName == "": // PostgreSQL drops no template
			return false, nil
		case catalog.AlwaysLocal(r.NewName, nil):
			return false, refusal("42939", "Choose another name: see docs/guides/databases.md.", "cannot rename database %q to %q, which is a name for local databases", d.Name, r.NewName)
		case r.Force && use.Protected > 0:
			return false, refusal("42501", "", "permission denied to terminate the sessions of database %q", d.Name)
		case r.Force || use.Others == 0:
			return true, nil
		case time.Since(begun) >= clientsWithin && r.Copy:
			return false, refusal("55006", "", "source database %q is being accessed by other users", d.Name)
		case time.Since(begun) >= clientsWithin:
			return false, refusal("55006", "", "database %q is being accessed by other users", d.Name)
		}
		if err := tick.Sleep(ctx, takeBackRetry); err != nil {
			return false, err
		}
	}
}

// yield closes the fence of one database, and sends what only this region knows of it.
func (s *Set) yield(ctx context.Context, d *Database, force bool) error {
	if err := s.lock(ctx); err != nil {
		return err
	}
	defer s.unlock()
	if s.fence == nil {
		return refusal("40001", "Repeat the command.", "cannot drop, rename or copy database %q while the leader changes", d.Name)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseWithin) // the end of ctx would cost the session
	defer cancel()
	f := s.fence
	err := d.control(ctx, func(ctx context.Context, _ entry.Database, conn *pgx.Conn) (err error) {
		for complete := force; !complete; {
			if complete, err = catalog.SendUnreported(ctx, conn, true, yieldWithin); err != nil {
				return err
			}
		}
		if err := statistics.Send(ctx, conn, yieldWithin); err != nil {
			return err
		}
		p := catalog.Patience{Until: time.Now().Add(yieldWithin)}
		if force {
			p.Connect = func(ctx context.Context) (*pgx.Conn, error) { return s.cfg.Server.Connect(ctx, purpose.Databases) }
		}
		return catalog.YieldFence(ctx, conn, f.Shard, f.Opening.Counter, f.Opening.Replica, p)
	})
	if err == nil {
		return nil
	}
	if _, busy := errors.AsType[*catalog.BusyError](err); busy {
		err = refusal("55006", "Repeat the command.", "database %q is being accessed by other users", d.Name)
	}
	return errors.Join(err, d.openFence(ctx, f))
}

// reopen undoes yield.
func (s *Set) reopen(d *Database) error {
	ctx, cancel := context.WithTimeout(s.ended, releaseWithin)
	defer cancel()
	err := s.lock(ctx)
	if err == nil {
		defer s.unlock()
		err = d.openFence(ctx, s.fence)
	}
	if err != nil {
		s.fail(err)
	}
	return err
}

// drain returns when all that was committed by now is effective.
func (s *Set) drain(ctx context.Context, first *pgx.Conn, term paxosgroup.Ballot) error {
	end, err := catalog.Nudge(ctx, first)
	if err != nil {
		return err
	}
	return s.cfg.Region.AwaitConfirmed(ctx, term, end)
}

// letGo records the release of a database whose fence is closed, once the sidecar's own last commits there are effective.
func (s *Set) letGo(ctx context.Context, first *pgx.Conn, d *Database, term paxosgroup.Ballot) error {
	if err := s.lock(ctx); err != nil {
		return err
	}
	d.endServing()
	d.endVetting()
	// A transfer that was given up may have opened the fence again.
	d.yielded = true
	err := d.control(ctx, func(ctx context.Context, _ entry.Database, conn *pgx.Conn) error {
		state, err := catalog.ReadFence(ctx, conn, s.cfg.Shard)
		if err != nil || !state.Open {
			return err
		}
		return catalog.CloseFence(ctx, conn, s.cfg.Shard, state.Counter, state.Replica, 0)
	})
	s.unlock()
	var end entry.LSN
	if err == nil {
		end, err = catalog.Nudge(ctx, first)
	}
	if err == nil { // a confirmation may be waiting for this database to return: see recallChanged
		err = s.cfg.Region.AwaitEffective(ctx, term, end)
	}
	record := d.Database
	if record.Released = true; err == nil {
		err = catalog.UpdateDatabase(ctx, first, record)
	}
	if err == nil {
		err = s.detach(ctx, d)
	}
	if err != nil {
		return err
	}
	s.noteRecord(record)
	return nil
}

// takeBackReleased connects the released databases again for which no command runs, until ctx ends. One that fails
// stays out of service and is tried again. The others lose nothing by that, so it does not end the connection.
func (s *Set) takeBackReleased(ctx context.Context) {
	for failing, warned := (time.Time{}), (time.Time{}); ; {
		var due []catalog.Database
		err := s.mu.Await(ctx, func() bool {
			due = slices.DeleteFunc(slices.Clone(s.records), func(d catalog.Database) bool { return !s.isDueBack(d) })
			return len(due) > 0
		})
		if err != nil {
			return
		}
		var pause time.Duration
		var failures []error
		for _, record := range due {
			s.mu.Lock()
			still := slices.ContainsFunc(s.records, func(d catalog.Database) bool { return d.ID == record.ID && d.Name == record.Name && s.isDueBack(d) })
			s.mu.Unlock()
			if !still {
				continue
			}
			done, err := s.takeBack(ctx, record)
			if err != nil {
				failures = append(failures, fmt.Errorf("%s: %w", record.Name, err))
			}
			if !done || err != nil {
				pause = takeBackRetry
			}
		}
		switch {
		case failures == nil:
			failing = time.Time{}
		case failing.IsZero():
			failing = time.Now()
		case time.Since(failing) > takeBackWithin:
			if pause = takeBackRetryMax; time.Since(warned) > takeBackWithin {
				warned = time.Now()
				s.cfg.Logger.Error("cannot connect to a database again after a command on it, retrying: it takes no clients meanwhile", "err", errors.Join(failures...))
			}
		}
		if pause > 0 && tick.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// isDueBack needs the monitor held.
func (s *Set) isDueBack(d catalog.Database) bool { return d.Released && s.releases[d.ID] == nil }

// takeBack reports false if the log has yet to get what became of the database.
func (s *Set) takeBack(ctx context.Context, record catalog.Database) (done bool, err error) {
	first, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return false, err
	}
	defer pgsession.Close(first)
	census, err := catalog.TakeCensus(ctx, first)
	if err != nil {
		return false, err
	}
	if present := census.WithOID(record.OID); present == nil || present.Name != record.Name && !present.Locked {
		s.due.census.Store(true)
		_, err := catalog.Nudge(ctx, first)
		return false, err
	}
	if held, err := s.endHolders(ctx, first, record); held || census.WithOID(record.OID).Locked || err != nil {
		return false, err
	}
	if err := pgserver.FreeSlot(ctx, first, record.Slot(s.instance)); err != nil { // connect would keep the other databases waiting
		return false, err
	}
	d, err := s.connect(ctx, record, returned)
	if errors.Is(err, pgserver.ErrReplace) { // the next connection finds that too, once the release is gone
		record.Released = false
		s.fail(errors.Join(errors.New(err.Error()), catalog.UpdateDatabase(ctx, first, record)))
	}
	if err != nil {
		return false, err
	}
	// This is on disk before the fence opens, because the stream of a released database skips all that it finds.
	if err := catalog.UpdateDatabase(ctx, first, d.Database); err != nil {
		d.close()
		return false, err
	}
	return true, s.attach(ctx, d)
}

// endHolders terminates the sessions that are still renaming or copying a database after its release. Their COMMIT
// may wait for what only a session in that database can send. It reports whether there were any.
func (s *Set) endHolders(ctx context.Context, first *pgx.Conn, record catalog.Database) (held bool, err error) {
	for begun := time.Now(); time.Since(begun) < holdersWithin; held = true {
		if still, err := catalog.IsHeld(ctx, first, record.OID); !still || err != nil {
			return held, err
		}
		if err := tick.Sleep(ctx, takeBackRetry); err != nil {
			return true, err
		}
	}
	s.cfg.Logger.Warn("terminating a session that renames or copies a database, because the sidecar must send that database's settings: change them before or after such a command",
		"database", record.Name)
	return true, catalog.EndHolders(ctx, first, record.OID)
}

// isUnvetted reports whether the sidecar's sessions do not look at a database. The caller holds the monitor.
func (s *Set) isUnvetted(record catalog.Database) bool {
	_, letGo := s.unvetted[record.ID]
	return letGo || record.Released
}

// recallChanged ends the release of a database whose settings may have changed meanwhile, because only its own sessions
// can send them. Unless there is none, it returns with vetDue.attached set, and is to be called again.
func (s *Set) recallChanged(ctx context.Context, first *catalog.Committed) error {
	s.mu.Lock()
	away, stamps := slices.DeleteFunc(slices.Clone(s.records), func(d catalog.Database) bool { return !s.isUnvetted(d) }), maps.Clone(s.unvetted)
	s.mu.Unlock()
	if len(away) == 0 {
		return nil
	}
	v, err := takeSurvey(ctx, first)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, recallWithin)
	defer cancel()
	for _, record := range away {
		if present := v.WithOID(record.OID); present == nil || present.Stamp == stamps[record.ID] {
			continue
		}
		if err := s.recall(ctx, record.ID); err != nil {
			return fmt.Errorf("database %s is released, and its settings are sent when it is connected again", record.Name)
		}
	}
	return nil
}

// recall ends the release of a database, and returns when some database has come into service.
func (s *Set) recall(ctx context.Context, id entry.Database) error {
	if err := s.mu.Await(ctx, func() bool { return s.isReleased(id) || s.due.attached.Load() }); err != nil {
		return err
	}
	s.mu.Update(func() {
		if !s.due.attached.Load() { // otherwise the release may be a later one
			delete(s.releases, id)
		}
	})
	return s.mu.Await(ctx, s.due.attached.Load)
}

// isReleased needs the monitor held.
func (s *Set) isReleased(id entry.Database) bool {
	return slices.ContainsFunc(s.records, func(d catalog.Database) bool { return d.ID == id && d.Released })
}

// endReleasedDraws ends the clients of released databases in which a sequence has moved. No mark covers that.
func (s *Set) endReleasedDraws(ctx context.Context, first *catalog.Committed) error {
	for len(s.due.drew) > 0 {
		census, err := first.Census(ctx, nil)
		if err != nil {
			return err
		}
		if present := census.WithOID(s.due.drew[0]); present != nil {
			if err := catalog.EndClients(ctx, first.Exporter, present.Name); err != nil {
				return err
			}
		}
		s.due.drew = s.due.drew[1:]
	}
	return nil
}

// freeScratchCopies takes Quorate out of local databases that were copied from a released one, while their creators wait.
func (s *Set) freeScratchCopies(ctx context.Context, first *catalog.Committed, v *survey) error {
	for _, p := range v.Present {
		copied := false
		s.mu.Update(func() {
			for _, r := range s.releases {
				if r.copied && r.present != nil && !slices.Contains(r.present, p.OID) {
					copied, r.present = true, append(r.present, p.OID)
				}
			}
		})
		if !copied || !s.cfg.Server.Scratch().Matches(p.Name) || v.IsFurther(p.OID) || p.Closed || p.Locked {
			continue
		}
		if err := s.freeCopy(ctx, first, v, p); err != nil {
			return s.reject(ctx, first, v, p, err)
		}
	}
	return nil
}

func (s *Set) freeCopy(ctx context.Context, first *catalog.Committed, v *survey, p catalog.PresentDatabase) error {
	if len(v.creator(p)) > 0 {
		if err := first.Reveal(ctx, v.waiting, p.OID); err != nil {
			return err
		}
	}
	defer s.hold()()
	ctx, cancel := context.WithTimeout(ctx, createWithin)
	defer cancel()
	conn, err := s.cfg.Server.In(p.Name).Connect(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	return catalog.RemoveIfInstalled(ctx, conn)
}
