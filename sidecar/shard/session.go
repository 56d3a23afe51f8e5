package shard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/monitor"
)

// Session is a shard's part of one connection to PostgreSQL. It has two goroutines: RunRoles moves
// the shard between its roles and runs all SQL for that, and RunReplay applies the entries of
// other regions.
type Session struct {
	shard    *Shard
	role     *roleState // the shard's role
	view     *logView   // the shard's view
	group    *runner.Group
	set      *Set
	database Database
	cfg      *config.Config
	mu       *monitor.Monitor
	log      *slog.Logger

	conn     Connection
	server   *pgserver.Server
	member   *cluster.Member
	done     <-chan struct{}
	ctl      *pgx.Conn // main's control connection; see Control
	controls *Controls // the control connections of secondary shards

	mayHaveClosed bool // in main: schemas may be closed for a join that has failed; only RunRoles uses it

	uncertain error            // a step of a secondary shard may or may not have had an effect; only RunRoles uses it
	replay    *replay.Session  // the replay of the first database
	databases *database.Set    // nil in a secondary shard
	replays   *database.Replay // the replay of all databases
	requests  chan request     // run by RunRoles
	repairs   chan request     // requests to repair rows, run by RunReplay while it is stopped
}

// SessionConfig is what the sessions of all shards share in one connection.
type SessionConfig struct {
	Connection Connection
	Server     *pgserver.Server
	Member     *cluster.Member
	Done       <-chan struct{} // closed when the connection has ended
	Control    *pgx.Conn       // for main
	Controls   *Controls       // for secondary shards
	Databases  *database.Set   // for main
}

// NewSession returns a session of the shard. StartMain or StartSecondary connects it.
func (s *Shard) NewSession(c SessionConfig) *Session {
	se := &Session{
		shard: s, role: &s.role, view: &s.view, group: s.group, set: s.set, database: s.database, cfg: s.cfg, mu: s.mu, log: s.log,
		conn: c.Connection, server: c.Server, member: c.Member, done: c.Done, controls: c.Controls,
		requests: make(chan request), repairs: make(chan request),
	}
	if s.IsMain() {
		se.ctl, se.databases, se.mayHaveClosed = c.Control, c.Databases, true
	}
	se.replays = se.databases.NewReplay()
	return se
}

// Shard returns the session's shard.
func (se *Session) Shard() *Shard { return se.shard }

// Server returns the server that the session is with.
func (se *Session) Server() *pgserver.Server { return se.server }

// Replay returns the session's replay; nil before it has started.
func (se *Session) Replay() *replay.Session { return se.replay }

// StartMain reads the part that the database has played in main, and opens replay.
func (se *Session) StartMain(ctx context.Context, opened catalog.Opening, cfg replay.Config) error {
	repaired, err := catalog.ReadRepaired(ctx, se.ctl, se.shard.name, uint64(se.database.Incarnation()))
	if err != nil {
		return err
	}
	fence, err := catalog.ReadFence(ctx, se.ctl, se.shard.name)
	if err != nil {
		return err
	}
	cfg.Commands[entry.DatabaseCommand] = se.replays.Receive
	if err := se.connectReplay(ctx, cfg); err != nil {
		return err
	}
	se.mu.Update(func() { se.started(openingOf(opened), repaired, fence.Open) })
	return nil
}

// StartSecondary is StartMain for another shard.
func (se *Session) StartSecondary(ctx context.Context, cfg replay.Config) error {
	if err := se.controls.connect(ctx, se.server); err != nil {
		return err
	}
	s := se.shard
	var opened catalog.Opening
	var repaired entry.LSN
	var decided uint64
	var open bool
	var schemas map[string]bool
	err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		if opened, err = catalog.ReadOpening(ctx, conn, s.name); err != nil {
			return err
		}
		if decided, err = catalog.ReadDecided(ctx, conn, s.name); err != nil {
			return err
		}
		if repaired, err = catalog.ReadRepaired(ctx, conn, s.name, uint64(se.database.Incarnation())); err != nil {
			return err
		}
		if schemas, err = catalog.ReadSchemas(ctx, conn, s.name); err != nil {
			return err
		}
		open, err = s.gate(s).IsOpen(ctx, conn)
		return err
	})
	if err != nil {
		return err
	}
	if err := se.connectReplay(ctx, cfg); err != nil {
		return err
	}
	se.mu.Update(func() {
		s.recorded = paxosgroup.Slot(decided)
		s.joins = s.joinsIn(schemas)
		if s.placed.Decided > s.recorded {
			opened = catalog.Opening{} // it is from an earlier placement
		}
		se.started(openingOf(opened), repaired, open)
	})
	return nil
}

func (se *Session) connectReplay(ctx context.Context, cfg replay.Config) (err error) {
	se.replay, err = replay.Connect(ctx, cfg)
	se.replays.Begin(se.replay)
	return err
}

// started records what a session has read. The caller holds mu.
func (se *Session) started(opened opening, repaired entry.LSN, open bool) {
	se.shard.connected(opened, open)
	se.shard.account.Repaired = repaired
	// In an earlier term of this database, sequences may have handed out values that need a
	// mark, or the end of the session that drew them.
	if !opened.term.IsZero() {
		se.needSamples()
	}
	if len(se.databases.Records()) > 0 { // the further databases may have lost in a crash what was applied after the first database's progress
		se.role.applied = 0
	}
	se.shard.standAt(paxosgroup.Slot(se.replay.Progress()))
}

// standAt records replay's flushed progress at the beginning of a session. The caller holds mu.
func (s *Shard) standAt(progress paxosgroup.Slot) {
	// If the progress has not changed, everything between it and the last applied slot
	// wrote nothing, or was committed by this incarnation.
	if progress != paxosgroup.Slot(s.role.progress) || s.role.applied < progress {
		s.role.applied = progress
	}
	s.setApplied(s.role.applied)
	s.role.needed = 0 // a crash may have cost main what it had applied
	// A server that was restored to an earlier state has lost part of what it had:
	// neither this region's log nor another's may be truncated on account of it.
	s.role.durable = min(s.role.durable, s.view.keptAfter(progress))
}

// Restored says how the database is at an earlier position than it once was; empty if it is not.
// redelivered is the position of its replication slot.
func (se *Session) Restored(redelivered entry.LSN) string {
	se.mu.Lock()
	base, applied, floor := se.view.ground.Slot, se.role.applied, se.view.ground.Redelivered
	se.mu.Unlock()
	switch {
	case applied < base:
		return fmt.Sprintf("the database is at slot %d, but the log begins after slot %d: the database was restored", applied, base)
	case redelivered < floor:
		return fmt.Sprintf("the replication slot is at %s, it was at %s before: the server was restored or replaced", redelivered, floor)
	}
	return ""
}

// Attach makes the session the one that serves requests to its shard. The caller holds mu.
func (se *Session) Attach() { se.shard.session = se }

// Detach ends the session's part in its shard, and reports whether the shard took writes. The caller holds mu.
func (se *Session) Detach() (led bool) {
	led = se.shard.Writable()
	se.shard.disconnected()
	if se.replay != nil {
		se.set.replayed = se.set.replayed.Plus(se.replays.Stats())
		se.role.progress = se.replay.Progress()
	}
	return led
}

// Close closes the session's replay.
func (se *Session) Close() {
	if se.replay != nil {
		se.replay.Close()
	}
}

// endOf returns nil if ctx has ended, because every error is a consequence of that.
func endOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// request is something that RunRoles is asked to do. Its result is sent to done.
type request struct {
	do   func(ctx context.Context) error
	done chan error
}

// LockApplying waits for the current batch of replay, and keeps the next one from
// beginning.
func (s *Shard) LockApplying(ctx context.Context) error {
	select {
	case s.applying <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for replay: %w", ctx.Err())
	}
}

func (s *Shard) UnlockApplying() { <-s.applying }

// ErrNotSettled: the database is changing roles, and replay must wait.
var ErrNotSettled = errors.New("the database is changing roles")

// askLeader has the session with PostgreSQL run a step between others.
func (s *Shard) askLeader(ctx context.Context, do func(context.Context, *Session) error) error {
	s.mu.Lock()
	se := s.session
	s.mu.Unlock()
	if se == nil {
		return errNotConnected
	}
	req := request{done: make(chan error, 1), do: func(ctx context.Context) error { return do(ctx, se) }}
	select {
	case se.requests <- req:
	case <-se.done:
		return errSessionEnded
	case <-ctx.Done():
		return ctx.Err()
	}
	// The request runs to its end even if the caller stops waiting.
	select {
	case err := <-req.done:
		return err
	case <-se.done:
		return errSessionEnded
	}
}

var (
	errNotConnected = errors.New("this region's PostgreSQL is not connected")
	errSessionEnded = errors.New("the connection to this region's PostgreSQL ended")
)

// Main has a control connection of its own. The other shards share a few, each for one step
// at a time: PostgreSQL allows 100 connections by default, and there may be more shards.
const (
	controlsMax = 4
	// controlWithin bounds a step. A step may wait for locks, but not for another log.
	controlWithin = 15 * time.Second
)

// Controls is the pool of the secondary shards' control connections. All are opened while shards join, because
// later the database may be closed to new connections.
type Controls struct {
	free chan *pgx.Conn
	over <-chan struct{}
	mu   sync.Mutex
	all  []*pgx.Conn

	Reopener *pgserver.Reopener // set before any goroutine uses the pool
}

// NewControls returns a pool without connections. Steps are cancelled when over is closed.
func NewControls(over <-chan struct{}) *Controls {
	return &Controls{free: make(chan *pgx.Conn, controlsMax), over: over}
}

// CancelOn replaces over, before any goroutine uses the pool.
func (c *Controls) CancelOn(over <-chan struct{}) { c.over = over }

// add opens another connection, unless there are enough.
func (c *Controls) add(open func() (*pgx.Conn, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.all) == controlsMax {
		return nil
	}
	conn, err := open()
	if err != nil {
		return err
	}
	c.all = append(c.all, conn)
	c.free <- conn
	return nil
}

// renew replaces a free connection that the server has ended.
func (c *Controls) renew(ctx context.Context, conn **pgx.Conn) error {
	old := *conn
	if err := c.Reopener.Renew(ctx, conn, purpose.Control, setUpControl); err != nil || *conn == old {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all[slices.Index(c.all, old)] = *conn
	return nil
}

// Close closes the connections, after the goroutines that use them have ended.
func (c *Controls) Close(ctx context.Context) {
	for _, conn := range c.all {
		conn.Close(ctx)
	}
}

// betweenSteps replaces main's control connection if the server has ended it while it was idle. If a step has lost its
// connection, nobody knows whether the step had an effect. Then the session ends, and the next one reads the fence again.
func (se *Session) betweenSteps(ctx context.Context) error {
	if !se.shard.IsMain() {
		return se.uncertain
	}
	if se.ctl.IsClosed() {
		return errors.New("the control connection to PostgreSQL is closed")
	}
	conn, err := se.conn.RenewControl(ctx)
	if err == nil {
		se.ctl = conn
	}
	return err
}

// Control runs a step on a control connection. A secondary shard finishes the step
// although ctx ends, unless the whole session does: cancelling a statement costs the
// connection, and then nobody knows whether the statement had an effect.
func (se *Session) Control(ctx context.Context, step func(context.Context, *pgx.Conn) error) error {
	if se.shard.IsMain() {
		return step(ctx, se.ctl)
	}
	return se.controls.borrow(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		err := step(ctx, conn)
		if conn.IsClosed() {
			se.uncertain = errors.Join(errors.New("a control connection to PostgreSQL is closed"), err)
		}
		return err
	})
}

// borrow runs a step on a free connection, for controlWithin at most.
func (c *Controls) borrow(ctx context.Context, step func(context.Context, *pgx.Conn) error) error {
	var conn *pgx.Conn
	select {
	case conn = <-c.free:
	case <-ctx.Done():
		return fmt.Errorf("wait for a control connection to PostgreSQL: %w", ctx.Err())
	}
	defer func() { c.free <- conn }()
	if err := c.renew(ctx, &conn); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil { // a term may be lost, and its gate must not open
		return err
	}
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), controlWithin)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() {
		select {
		case <-c.over:
			cancel()
		case <-bounded.Done():
		}
	})
	return step(bounded, conn)
}

// setUpControl makes the connection cache its plans. To plan a step takes longer than to run it, and hundreds of shards may take the same step at once.
var setUpControl = pgserver.Executing("SET plan_cache_mode = force_generic_plan")

// connect is add for a connection to a server.
func (c *Controls) connect(ctx context.Context, server *pgserver.Server) error {
	return c.add(func() (*pgx.Conn, error) {
		conn, err := server.Connect(ctx, purpose.Control)
		if err != nil {
			return nil, err
		}
		if err := setUpControl(ctx, conn); err != nil {
			conn.Close(ctx)
			return nil, err
		}
		return conn, nil
	})
}

// inEachDatabase runs a step in the databases whose commits this shard's log orders, all at the same time.
func (se *Session) inEachDatabase(ctx context.Context, step database.Step) error {
	return se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error { return se.databases.Control(ctx, conn, step) })
}
