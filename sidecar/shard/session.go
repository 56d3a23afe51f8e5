package shard

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/replication/verify"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
	"quorate/sidecar/pgserver"
)

// errRewind ends a session in whose database transactions must be undone.
var errRewind = errors.New("transactions in the database must be undone")

// errRewound ends a session after they were undone: the next one starts from the
// repaired database.
var errRewound = errors.New("the database was repaired")

// endOf returns nil if ctx has ended, because every error is a consequence of that.
func endOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// connection is one period of being connected to the region's PostgreSQL. It opens all
// sessions that it will need when it begins, and ends when the first of them breaks. The
// acceptor, the log and the learner continue without it.
type connection struct {
	db          *pgserver.Server
	member      *cluster.Member
	done        chan struct{}     // closed when it has ended
	watch       *pgx.Conn         // watchdog
	samples     *pgx.Conn         // sequence samples
	draws       *pgx.Conn         // terminates sessions that call nextval where the region does not lead
	face        *pgx.Conn         // publishes the SQL views
	position    *pgx.Conn         // reads the replication slot's position
	proof       *pgx.Conn         // runs the test commit
	globals     *pgx.Conn         // roles and settings
	undo        *pgx.Conn         // reads what must be undone, if anything; otherwise only waits for the server to close it
	committed   catalog.Committed // reads commits that wait, for changes of roles
	ddlKey      []byte            // authenticates the database's DDL messages
	start       time.Time         // start time of the postmaster
	publication string            // identifies the publication
	flushed     entry.LSN         // at the beginning
	redelivered entry.LSN         // the server's position at the beginning, from which the stream sends commits again
	replays     []*replay.Shared  // connections that replay shards beside main in turn
	aside       *replay.Shared    // another one, for what takes long; nil if the server has no room for it
	controls    *controls         // of shards beside main
	over        <-chan struct{}   // closed when its goroutines have to end
	databases   chan struct{}     // holds a token when the server has other databases than before
	readOnly    struct {          // whether clients' transactions are read-only by default
		sync.Mutex
		set, on bool // set: by this connection
	}
	parts   []*session   // of all shards; Region.mu guards it
	sending atomic.Int64 // when the server was last seen to have a process that serves the stream, in Unix nanoseconds
}

// session is a shard's part of a connection.
type session struct {
	*Shard
	*connection
	ctl       *pgx.Conn // main's roles: fence and settings; used by govern only, see control
	uncertain error     // a step of a shard beside main may have had an effect or not; used by govern only
	replay    *replay.Session
	requests  chan request // run by govern
	repairs   chan request // requests to repair rows, run by the replayer while it is stopped
}

// sendingSeen is how long that observation counts: the next may take as long as the watchdog
// waits for an answer.
const sendingSeen = answerWithin

// request is something that govern is asked to do. Its result is sent to done.
type request struct {
	do   func(ctx context.Context) error
	done chan error
}

// runSession returns nil when ctx ends, and an error when the connection to PostgreSQL
// is lost, when the database must be replaced (errReplace), or when it must be
// identified again (errBeginAgain).
func (s *Shard) runSession(ctx context.Context, db *pgserver.Server, member *cluster.Member) (err error) {
	se := &session{Shard: s, connection: &connection{db: db, member: member, done: make(chan struct{}), controls: newControls(), over: ctx.Done(), databases: make(chan struct{}, 1)}, requests: make(chan request), repairs: make(chan request)}
	defer se.end()
	if err := se.connect(ctx); err != nil {
		return endOf(ctx, err)
	}
	if err := se.placeAll(ctx); err != nil {
		return endOf(ctx, err)
	}
	names, err := catalog.ShardNames(ctx, se.ctl)
	if err != nil {
		return endOf(ctx, err)
	}
	if se.alone() {
		if err := se.adoptShards(ctx, names, se.group.Status().Membership); err != nil {
			return endOf(ctx, err)
		}
	}
	applied := paxosgroup.Slot(se.replay.Progress())
	if id, _ := member.Current(); id.Rewind != "" {
		if err := se.joinAll(ctx); err != nil {
			return endOf(ctx, err)
		}
		return endOf(ctx, se.rewind(ctx, id.Rewind, id.RewindFrom))
	}
	sampler, err := sequence.NewSampler(ctx, se.samples)
	if err != nil {
		return endOf(ctx, err)
	}
	s.set(func() { s.session, se.parts = se, []*session{se} })
	for _, other := range s.all()[1:] { // while the database is open to us
		if err := se.beside(other).join(ctx); err != nil {
			return endOf(ctx, err)
		}
	}
	g, together := errgroup.WithContext(ctx)
	se.over = together.Done()
	g.Go(func() error { return se.captureToTheEnd(ctx, together) })
	g.Go(func() error { return se.untilEnded(together) })
	g.Go(func() error { return se.watchdog(together) })
	g.Go(func() error { return se.guard(together) })
	g.Go(func() error { return se.pace(together) })
	g.Go(func() error { return s.sampler(together, sampler, se.draws) })
	if len(s.cfg.RemoteApplyRegions) > 0 {
		g.Go(func() error { return se.confirmApplied(together) })
	}
	g.Go(func() error { return se.publish(together) })
	g.Go(func() error { return se.raiseLevel(together) })
	g.Go(func() error { return se.vet(together) })
	g.Go(func() error { return se.keepGlobals(together) })
	g.Go(func() error { return se.trim(together) })
	g.Go(func() error { return se.readBackEarly(together) })
	g.Go(func() error { return se.expedite(together) })
	g.Go(func() error { return se.recogniseShards(together, names, applied) })
	s.forEach(together, g, func(ctx context.Context, s *Shard) error {
		s.mu.Lock()
		part := s.session
		s.mu.Unlock()
		if part == nil { // the shard was made since
			part = se.beside(s)
			if err := part.join(ctx); err != nil {
				return endOf(ctx, err)
			}
		}
		g.Go(func() error { return part.replayer(ctx) })
		return part.govern(ctx)
	})
	err = g.Wait()
	if errors.Is(err, errRewind) && ctx.Err() == nil {
		// Use the existing connections: opening others would require opening the
		// database.
		id, _ := member.Current()
		err = endOf(ctx, se.rewind(ctx, id.Rewind, id.RewindFrom))
	}
	return err
}

// end ends the session: nothing is proposed or confirmed any more. If the database was
// closed to clients it is closed again, because it had been opened for the session's
// own connections.
func (se *session) end() {
	s := se.Shard
	s.mu.Lock()
	parts := se.parts
	s.mu.Unlock()
	if parts == nil { // it was not connected
		parts = []*session{se}
	}
	for _, part := range parts {
		part.group.SetElectable(false)
	}
	s.mu.Lock()
	shut := len(s.shut) > 0
	s.led, s.synchronous = false, false
	s.stream, s.keeper, s.unapplied = nil, nil, unapplied{}
	for _, part := range parts {
		p := part.Shard
		p.led = p.led || p.open && !p.proposing.IsZero()
		p.proposing, p.restart, p.settled, p.open, p.session = paxosgroup.Ballot{}, paxosgroup.Ballot{}, false, false, nil
		if part.replay != nil {
			s.replayed = s.replayed.Plus(part.replay.Stats())
			p.progress = part.replay.Progress()
		}
	}
	s.turn()
	s.mu.Unlock()
	close(se.done)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	if shut {
		if err := se.db.RefuseConnections(ctx); err != nil {
			s.log.Warn("cannot close the database to clients again", "err", err)
		}
	}
	for _, c := range []*pgx.Conn{se.watch, se.samples, se.draws, se.face, se.position, se.proof, se.globals, se.undo, se.committed.Exporter, se.committed.Importer} {
		if c != nil {
			c.Close(ctx)
		}
	}
	if se.ctl != nil {
		se.ctl.Close(ctx)
	}
	se.controls.close(ctx)
	for _, part := range parts {
		if part.replay != nil {
			part.replay.Close()
		}
	}
	for _, c := range se.replays {
		c.Close()
	}
	if se.aside != nil {
		se.aside.Close()
	}
}

// lockApplying waits for the current batch of replay, and keeps the next one from
// beginning.
func (s *Shard) lockApplying(ctx context.Context) error {
	select {
	case s.applying <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for replay: %w", ctx.Err())
	}
}

func (s *Shard) unlockApplying() { <-s.applying }

// connect opens the connections and determines the database's position in the log.
func (se *session) connect(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	shut, err := se.db.OpenForSession(ctx)
	if err != nil {
		return err
	}
	if shut {
		se.set(func() { se.keepShut(se.shards...) })
	}
	for name, c := range map[string]**pgx.Conn{"control": &se.ctl, "watchdog": &se.watch, "sequences": &se.samples, "draws": &se.draws, "status": &se.face, "position": &se.position, "proof": &se.proof, "globals": &se.globals, "undo": &se.undo,
		pgserver.Vetting: &se.committed.Exporter, pgserver.Vetting + " snapshot": &se.committed.Importer} {
		if *c, err = se.db.Connect(ctx, name); err != nil {
			return err
		}
	}
	if se.start, err = se.db.PassLostIDs(ctx, se.ctl); err != nil {
		return err
	}
	// A client that locks one of our tables delays the views, but does not end the
	// session.
	if _, err := se.face.Exec(ctx, "SET lock_timeout = '3s'"); err != nil {
		return err
	}
	state, err := se.db.ReadState(ctx, se.ctl)
	if err != nil {
		return err
	}
	se.ddlKey = state.DDLKey
	if state.Incarnation != se.incarnation {
		return fmt.Errorf("%w: incarnation %s, not %s", pgserver.ErrBeginAgain, state.Incarnation, se.incarnation)
	}
	why, err := se.recognise(ctx)
	if err != nil {
		return err
	}
	if why != nil {
		se.set(func() { se.condemn(why.Error()) })
		return se.quarantine(ctx)
	}
	if se.redelivered, err = se.db.RequireSlot(ctx, se.ctl, state); err != nil {
		if !errors.Is(err, pgserver.ErrReplace) {
			return err
		}
		if se.alone() {
			return fmt.Errorf("%w: its replication slot is lost", pgserver.ErrBeginAgain)
		}
		// Other regions lack what was committed without the slot. Close the database to
		// readers, and leave no client waiting for a confirmation: that would also
		// block the creation of a new slot.
		se.set(func() { se.condemn(err.Error()) })
		return se.quarantine(ctx)
	}
	if err := se.db.Check(ctx, se.ctl, se.checkOptions(), se.warn); err != nil {
		return err
	}
	if se.flushed, err = se.db.FlushLSN(ctx, se.ctl); err != nil {
		return err
	}
	logLevel, err := catalog.ReadLevel(ctx, se.ctl)
	if err != nil {
		return err
	}
	repaired, err := catalog.ReadRepaired(ctx, se.ctl, se.name, uint64(state.Incarnation))
	if err != nil {
		return err
	}
	fence, err := catalog.ReadFence(ctx, se.ctl, se.name)
	if err != nil {
		return err
	}
	if err := se.openReplay(ctx, state.Origin(), nil); err != nil {
		return err
	}
	for n := range catalog.SharedReplays {
		c, err := replay.NewShared(se.replayConfig(fmt.Sprintf("%s_shared%d", state.Origin(), n+1)))
		if err != nil {
			return err
		}
		se.replays = append(se.replays, c)
	}
	room, err := catalog.RoomAside(ctx, se.ctl)
	if err != nil {
		return err
	}
	if room {
		if se.aside, err = replay.NewShared(se.replayConfig(state.Origin() + "_aside")); err != nil {
			return err
		}
	}
	se.set(func() {
		se.opened = openingOf(state.Opening)
		se.repaired = repaired
		se.logLevel = logLevel
		se.open = fence.Open
		se.settled, se.looking, se.seen = false, true, nil
		// In an earlier term of this database, sequences may have handed out values
		// that need a mark, or the end of the session that drew them.
		if !se.opened.term.IsZero() {
			se.sequences = true
		}
		se.state = admin.StateStarting
		se.health = ""
		se.standAt(paxosgroup.Slot(se.replay.Progress()))
	})
	return se.checkPosition(ctx)
}

// beside returns the part of another shard in the same connection.
func (se *session) beside(other *Shard) *session {
	return &session{Shard: other, connection: se.connection, requests: make(chan request), repairs: make(chan request)}
}

// joinAll connects the parts of all other shards, without any of them being asked for
// anything.
func (se *session) joinAll(ctx context.Context) error {
	if err := se.await(ctx, func() bool { return len(se.shards) == len(se.known) }); err != nil {
		return err
	}
	se.set(func() { se.parts = []*session{se} })
	for _, other := range se.all()[1:] {
		if err := se.beside(other).join(ctx); err != nil {
			return err
		}
		se.set(func() { other.session = nil })
	}
	return nil
}

// join connects the part of a shard beside main, whose own has been connected.
func (se *session) join(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	err = se.controls.add(func() (*pgx.Conn, error) {
		conn, err := se.db.Connect(ctx, "control")
		if err != nil {
			return nil, err
		}
		// To plan a step takes longer than to run it, and hundreds of shards may take the
		// same one at once.
		if _, err := conn.Exec(ctx, "SET plan_cache_mode = force_generic_plan"); err != nil {
			conn.Close(ctx)
			return nil, err
		}
		return conn, nil
	})
	if err != nil {
		return err
	}
	var opened catalog.Opening
	var repaired entry.LSN
	var decided uint64
	var open bool
	err = se.control(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		if opened, err = catalog.ReadOpening(ctx, conn, se.name); err != nil {
			return err
		}
		if decided, err = catalog.ReadDecided(ctx, conn, se.name); err != nil {
			return err
		}
		if repaired, err = catalog.ReadRepaired(ctx, conn, se.name, uint64(se.incarnation)); err != nil {
			return err
		}
		if open, err = se.gate(se.Shard).IsOpen(ctx, conn); err != nil {
			return err
		}
		return catalog.KeepPositions(ctx, conn)
	})
	if err != nil {
		return err
	}
	if err := se.openReplay(ctx, positionOf(se.incarnation, se.groupID), se.replays[int(se.groupID)%len(se.replays)]); err != nil {
		return err
	}
	se.set(func() {
		se.opened, se.repaired, se.recorded = opening{}, repaired, paxosgroup.Slot(decided)
		if se.placed.Decided <= se.recorded { // else the opening is from an earlier placement
			se.opened = openingOf(opened)
		}
		se.open, se.settled, se.state = open, false, admin.StateStarting
		if !se.opened.term.IsZero() {
			se.sequences = true
		}
		se.standAt(paxosgroup.Slot(se.replay.Progress()))
		se.Shard.session = se
		se.parts = append(se.parts, se)
	})
	return se.checkPosition(ctx)
}

// positionOf names the position of a database in the log of a shard beside main.
func positionOf(inc paxosgroup.Incarnation, group paxosgroup.GroupID) string {
	return fmt.Sprintf("%s_%d", pgserver.InstanceName(inc), group)
}

// openReplay opens the session that replays the shard's log, with main's in a connection of
// its own.
func (se *session) openReplay(ctx context.Context, position string, shared *replay.Shared) (err error) {
	cfg := se.replayConfig(position)
	if shared != nil {
		cfg.Shared, cfg.Aside = shared, se.aside
	}
	se.replay, err = replay.Connect(ctx, cfg)
	return err
}

func (se *session) replayConfig(origin string) replay.Config {
	return replay.Config{
		ConnString: se.db.SuperuserDSN(), Origin: origin, ApplicationName: se.db.SessionName("replay"), Shard: se.name,
		LockTimeout: se.cfg.Replay.LockTimeout, MaxReaderDelay: se.cfg.Replay.MaxReaderDelay,
		DDL: func(ctx context.Context, conn *pgx.Conn, content []byte) error {
			if err := catalog.ReplayDDL(ctx, conn, content); err != nil {
				return &schemaChangeError{catalog.Shown(content), err}
			}
			return nil
		}, Marks: sequence.Apply, Logger: se.log,
		Commands: map[string]func(context.Context, *pgx.Conn, []byte) error{verify.Command: se.comparisons.compare},
		States:   map[string]func(context.Context, *pgx.Conn, []byte) error{"level": se.applyLevel, "globals": se.applyGlobals},
		Place:    se.replayPlacement,
		// Only where the region leads another shard does a COMMIT wait while replay runs.
		SpareCommits: func() bool { return len(se.neighbours()) > 0 },
	}
}

// checkPosition condemns the database if it is at an earlier position than it was.
func (se *session) checkPosition(ctx context.Context) error {
	se.mu.Lock()
	base, applied, floor := se.ground.Slot, se.applied, se.ground.Redelivered
	se.mu.Unlock()
	restored := ""
	switch {
	case applied < base:
		restored = fmt.Sprintf("the database is at slot %d, but the log begins after slot %d: the database was restored", applied, base)
	case se.redelivered < floor:
		restored = fmt.Sprintf("the replication slot is at %s, it was at %s before: the server was restored or replaced", se.redelivered, floor)
	}
	if restored != "" {
		se.set(func() { se.condemn(restored) })
		return se.quarantine(ctx)
	}
	return nil
}

// standAt records replay's flushed progress at the beginning of a session. The
// caller holds mu.
func (s *Shard) standAt(progress paxosgroup.Slot) {
	// If the progress has not changed, everything between it and the last applied slot
	// wrote nothing, or was committed by this incarnation.
	if progress != paxosgroup.Slot(s.progress) || s.applied < progress {
		s.applied = progress
	}
	// A server that was restored to an earlier state has lost part of what it had:
	// neither this region's log nor another's may be truncated on account of it.
	s.durable = min(s.durable, s.large.whole(progress))
}

func (s *Shard) incarnationName() string { return pgserver.InstanceName(s.incarnation) }

// errNotSettled: the database is changing roles, and replay must wait.
var errNotSettled = errors.New("the database is changing roles")

// recognise checks whether the database is still the one whose mark was saved. If no
// mark was saved, it saves one.
func (se *session) recognise(ctx context.Context) (why, err error) {
	now, err := pgserver.ReadMark(ctx, se.ctl, se.incarnation)
	if err != nil {
		return nil, err
	}
	id, _ := se.member.Current()
	if id.Server != nil {
		if why := id.Server.Differs(now); why != nil {
			if cluster.DatabasesOf(se.group.Status().Membership) > 1 {
				return why, nil
			}
			se.log.Warn("server changed; keeping its database, because no other region has one", "change", why)
		}
	}
	se.publication = now.Publication
	return nil, se.member.Mark(func(id *cluster.Identity) { id.Server = &now })
}
