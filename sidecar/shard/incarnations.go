package shard

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
	"quorate/sidecar/pgserver"
)

// live runs this region's database, one incarnation after the other.
func (s *Shard) live(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	var breaking sync.WaitGroup // also while the sidecar cannot connect because of one
	defer breaking.Wait()
	breaking.Go(func() { db.BreakDeadlocks(ctx) })
	for ctx.Err() == nil {
		inc, err := s.begin(ctx, db, member)
		if err == nil {
			err = s.incarnate(ctx, db, member, inc)
		}
		// The next incarnation starts with nothing proposed in the current term.
		for _, s := range s.all() {
			s.group.SetElectable(false)
		}
		why := shuttingDown
		if ctx.Err() == nil && err != nil {
			why = outOfService(err)
		}
		for _, s := range s.all() {
			s.group.Resign(why)
		}
		if ctx.Err() != nil {
			return nil
		}
		if ready, ok := errors.AsType[*replacement](err); ok {
			err = s.exchange(ctx, db, member, ready)
		}
		if errors.Is(err, pgserver.ErrReplace) {
			if err = s.replace(ctx, db, member); err == nil {
				err = member.MarkReplace("")
			}
		}
		if err != nil && ctx.Err() == nil {
			s.fail(err)
			s.makeRoom(ctx, db, err)
			select {
			case <-ctx.Done():
			case <-time.After(500 * time.Millisecond):
			}
		}
	}
	return nil
}

// fail shows an error in HEALTH, and logs it if it is new.
func (s *Shard) fail(err error) {
	news := false // every attempt finds the same error again
	s.set(func() {
		news = s.health != err.Error()
		s.state, s.health = admin.StateStopped, err.Error()
		s.cramped.note(err, time.Now())
	})
	if news {
		s.log.Error("this region neither leads nor applies transactions until its database can be used again, retrying", "err", err)
	}
}

// crowdedMax is how long the sidecar only ends idle sessions on a server where clients have used
// up max_connections. Other clients may take each place at once.
const crowdedMax = 10 * time.Second

// makeRoom ends sessions of clients if err says that they leave no connection to the sidecar:
// otherwise the region would not come back for as long as they do, and they would read an ever
// older state. If ending idle ones does not help, the database is closed to clients until the
// sidecar has its connections.
func (s *Shard) makeRoom(ctx context.Context, db *pgserver.Server, err error) {
	if !pgserver.Crowded(err) {
		s.crowded = time.Time{}
		return
	}
	if s.crowded.IsZero() {
		s.crowded = time.Now()
	}
	ended := 0
	if time.Since(s.crowded) < crowdedMax {
		ended, err = db.MakeRoom(ctx)
	} else if err = db.ShutOut(ctx); err == nil {
		s.log.Warn("ended all sessions of the database, because clients had used up max_connections and the sidecar could not connect")
		s.crowded = time.Time{}
	}
	switch {
	case err != nil && ctx.Err() == nil:
		s.log.Warn("clients have used up max_connections, and the sidecar cannot make room, retrying: end some of their sessions", "err", err)
	case ended > 0:
		s.log.Warn("ended idle sessions, because clients had used up max_connections and the sidecar could not connect", "sessions", ended)
	}
}

// replace re-seeds this region. If the image is at a slot that the region's log does
// not reach, because the other regions have truncated theirs, the log restarts at the
// image's slot.
func (s *Shard) replace(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	// What the database had on disk no longer counts as a copy: it is wrong, or gone.
	s.set(func() { s.state, s.health, s.durable = admin.StateSeeding, "", 0 })
	st := s.group.Status()
	above := st.Base
	if s.group.NeedsSnapshot() {
		above = st.Chosen + 1
	}
	bases, err := s.seeder(db, member).Seed(ctx, above)
	if err != nil {
		return err
	}
	return s.restartAll(ctx, member, bases)
}

// restartAll has the logs of all shards go on from an image, if they do not reach it.
func (s *Shard) restartAll(ctx context.Context, member *cluster.Member, bases Bases) error {
	// The image may be the first to tell of a shard.
	id, _ := member.Current()
	s.set(func() {
		for _, record := range id.Shards {
			if s.named(record.Name) == nil {
				s.include(record)
			}
		}
	})
	if err := s.await(ctx, func() bool { return len(s.shards) == len(s.known) }); err != nil {
		return err
	}
	for _, s := range s.all() {
		if base, ok := bases[s.groupID]; ok {
			if err := s.group.Restart(ctx, base); err != nil {
				return err
			}
		}
	}
	return nil
}

// watchBehind ends an incarnation when the other regions have truncated entries that
// this one still needs.
func (s *Shard) watchBehind(ctx context.Context) error {
	tick := time.NewTicker(behindEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if s.group.NeedsSnapshot() {
			s.log.Warn("region too far behind: the other regions have truncated the entries it needs; re-seeding", "chosen", s.group.Status().Chosen)
			return fmt.Errorf("%w: the other regions have truncated the entries it needs", pgserver.ErrReplace)
		}
	}
}

// begin returns the incarnation of the database, which it sets up if it is new. It
// returns errReplace if the database must be seeded from another region.
func (s *Shard) begin(ctx context.Context, db *pgserver.Server, member *cluster.Member) (inc paxosgroup.Incarnation, err error) {
	setup, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if err := s.seeder(db, member).requireOwn(setup); err != nil {
		return 0, err
	}
	// The sidecar that closed the database may have been killed before it terminated
	// all sessions.
	if id, _ := member.Current(); id.Replace != "" {
		if err := db.ShutOut(setup); err != nil {
			return 0, err
		}
		return 0, fmt.Errorf("%w: %s", pgserver.ErrReplace, id.Replace)
	}
	if id, _ := member.Current(); id.Rewind != "" {
		if err := db.ShutOut(setup); err != nil {
			return 0, err
		}
	}
	shut, err := db.OpenForSession(setup)
	if err != nil {
		return 0, err
	}
	if shut {
		// The next session must find the database closed if it was closed before.
		defer func() {
			again, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
			defer cancel()
			err = errors.Join(err, db.RefuseConnections(again))
		}()
	}
	conn, err := db.Connect(setup, "set-up")
	if err != nil {
		return 0, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if _, err := db.PassLostIDs(setup, conn); err != nil {
		return 0, err
	}
	st, unread := db.ReadState(setup, conn)
	// A region that was in service does not stop because of another database: see guard.
	if err := db.Check(setup, conn, catalog.CheckOptions{Guarded: st.Incarnation != 0}, func(catalog.Problem) {}); err != nil {
		return 0, err
	}
	if unread != nil {
		return 0, unread
	}
	id, _ := member.Current()
	if st.Incarnation != 0 && !id.Founded {
		restored, err := pgserver.Restored(setup, conn)
		if err != nil {
			return 0, err
		}
		if restored {
			if err := catalog.Uninstall(setup, conn, catalog.UninstallOptions{}); err != nil {
				return 0, err
			}
			s.log.Info("removed what a restored backup or dump had brought of Quorate", "incarnation", st.Incarnation)
			st = pgserver.State{}
		}
	}
	clusterID := fmt.Sprintf("%016x", id.ClusterID)
	if st.Incarnation != 0 && !s.alone() {
		from, err := pgserver.CopyOf(setup, conn, clusterID, s.cfg.Region)
		if err != nil {
			return 0, err
		}
		if from != "" {
			return 0, s.discard(setup, db, member, fmt.Errorf("a backup of region %s was restored into the server", from))
		}
	}
	if st.Incarnation != 0 {
		// This also upgrades an older schema, and detects that of another cluster.
		if err := s.upgrade(setup, db, conn, catalog.Options{ClusterID: clusterID, Region: s.cfg.Region, Shard: s.name}); err != nil {
			return 0, err
		}
		if err := s.clients.NoteRunning(setup, conn); err != nil {
			return 0, err
		}
		if err := member.MarkFounded(); err != nil {
			return 0, err
		}
		if s.alone() {
			why, err := db.RenewSlot(setup, conn, st)
			if err != nil {
				return 0, err
			}
			if why != nil {
				s.log.Warn("made the replication slot again and kept the database, because no other region has one: what was committed without it is not in the log", "reason", why)
			}
		}
		return st.Incarnation, nil
	}
	empty, err := db.Empty(setup, conn)
	if err != nil {
		return 0, err
	}
	if id.Founded || id.Origin != "" && id.Origin != s.cfg.Region {
		if !empty {
			return 0, foreignTables(db.DatabaseName(), s.alone())
		}
		// Clients that find a new server would write to it, and lose that with the database.
		if err := db.ShutOut(setup); err != nil {
			return 0, err
		}
		if empty, err = db.Empty(setup, conn); err == nil && !empty {
			err = errors.Join(foreignTables(db.DatabaseName(), s.alone()), db.AllowConnections(setup))
		}
		if err != nil {
			return 0, err
		}
		conn.Close(setup)
		return 0, pgserver.ErrReplace
	}
	// The cluster has just been created: the database is empty, or it is the one that
	// all regions start from.
	inc = pgserver.NewIncarnation()
	if empty {
		err = db.SetUp(setup, conn, id.ClusterID, s.cfg.Region, inc, 0, id.LogLevel, pgserver.SetUpPatience)
	} else {
		err = s.setUpBeside(ctx, conn, func() error {
			return db.SetUp(ctx, conn, id.ClusterID, s.cfg.Region, inc, 0, id.LogLevel, besideWithin)
		})
	}
	if err != nil {
		return 0, err
	}
	return inc, member.MarkFounded()
}

// foreignTables says what to do with a database that another cluster, or none, has filled.
// If no other region has a database, it may be the only copy, restored from a dump.
func foreignTables(name string, alone bool) error {
	if alone {
		return fmt.Errorf("database %s holds tables that are not this cluster's, and no other region has a database: to go on with these tables, make a new cluster: stop the sidecars of all regions, move data_dir and the log away, and start them", name)
	}
	return fmt.Errorf("database %s holds tables that are not this cluster's: drop it and create it empty, and it will be seeded from another region", name)
}

// alone reports whether no other region has a database that could replace this one.
func (s *Shard) alone() bool { return cluster.DatabasesOf(s.group.Status().Membership) == 1 }

// discard closes the database to clients, also if there is no disk space to record why, and
// returns an ErrReplace.
func (s *Shard) discard(ctx context.Context, db *pgserver.Server, member *cluster.Member, why error) error {
	s.log.Error("database must be re-seeded", "err", why)
	if err := errors.Join(member.MarkReplace(why.Error()), db.ShutOut(ctx)); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", pgserver.ErrReplace, why)
}

// beginWith begins what the shard learns from its log for an incarnation of the database.
func (s *Shard) beginWith(ctx context.Context, db *pgserver.Server, member *cluster.Member, inc paxosgroup.Incarnation) error {
	base, err := s.LowestBase()
	if err != nil {
		return err
	}
	id, _ := member.Current()
	if !s.isMain() {
		id = id.Shard(s.name).Identity()
	}
	ground, err := cluster.CheckpointAt(id, inc, base)
	if err != nil {
		return s.discard(ctx, db, member, err)
	}
	s.set(func() {
		s.role = role{state: s.state}
		s.account = account{shard: s, effectiveLSN: ground.EffectiveLSN, own: ownCommits{cut: ground.EffectiveLSN}}
		s.logView = logView{learned: base.Slot, ground: ground, lastForeign: ground.LastForeign, chosenAt: s.chosenAt}
		// If the log begins within a term, its opening entry has been truncated.
		if j := base.Judge; !j.Term.IsZero() {
			s.term = termInfo{ballot: j.Term, region: j.Region, incarnation: j.Incarnation, slot: base.Slot}
		}
		s.with = inc
	})
	s.group.SetIncarnation(inc)
	return nil
}

// incarnate runs one incarnation of the database: one learner, and a session whenever
// PostgreSQL is available. It returns errReplace when the database must be replaced.
func (s *Shard) incarnate(ctx context.Context, db *pgserver.Server, member *cluster.Member, inc paxosgroup.Incarnation) error {
	// All that are known take part soon, and others are begun when they are made.
	if err := s.await(ctx, func() bool { return len(s.shards) == len(s.known) }); err != nil {
		return nil
	}
	s.set(func() { s.database, s.ledger, s.held = database{incarnation: inc}, ledger{}, false })
	for _, s := range s.all() {
		if err := s.beginWith(ctx, db, member, inc); err != nil {
			return err
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	s.forEach(ctx, g, func(ctx context.Context, s *Shard) error {
		s.mu.Lock()
		begun := s.with == inc
		s.mu.Unlock()
		if !begun {
			if err := s.beginWith(ctx, db, member, inc); err != nil {
				return err
			}
		}
		s.mu.Lock()
		next := s.learned + 1
		s.mu.Unlock()
		return s.learn(ctx, next)
	})
	g.Go(func() error { return s.watchBehind(ctx) })
	var ready *replacement
	g.Go(func() error {
		if ready = s.heal(ctx, db); ready != nil {
			return ready
		}
		return nil
	})
	g.Go(func() error {
		for {
			err := s.runSession(ctx, db, member)
			if ctx.Err() != nil || errors.Is(err, pgserver.ErrReplace) || errors.Is(err, pgserver.ErrBeginAgain) {
				return err
			}
			if errors.Is(err, errRewound) {
				continue
			}
			if err == nil {
				err = errors.New("the connections to PostgreSQL ended")
			}
			s.fail(err)
			s.makeRoom(ctx, db, err)
			if s.comeBack(ctx, db, err) {
				continue
			}
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(200 * time.Millisecond):
			}
		}
	})
	err := g.Wait()
	if ready != nil && !errors.Is(err, ready) { // a more serious error was found in the meantime
		ready.release()
	}
	return err
}
