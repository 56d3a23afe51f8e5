package region

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/internals"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/replication/wal"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/region/export"
	"quorate/sidecar/region/pgroles"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/status/health"
)

// errRewind ends a session in whose database transactions must be undone.
var errRewind = errors.New("transactions in the database must be undone")

// errRewound ends a session after such transactions were undone: the next session starts from the repaired
// database.
var errRewound = errors.New("the database was repaired")

// sendingSeen is how long the server counts as serving the stream after the watchdog has last seen its walsender.
// The watchdog may wait that long for its next answer.
const sendingSeen = answerWithin

// connection is one period of being connected to the region's PostgreSQL. It opens all sessions that it will need when it
// begins, and each loop replaces its own sessions if the server ends them. The connection ends when that fails, as it does
// after a restart. The acceptor, the log and the learner continue without it.
type connection struct {
	region *Region
	shards *shard.Set
	main   *shard.Shard
	ledger *shard.Ledger
	cfg    *config.Config
	mu     *monitor.Monitor
	log    *slog.Logger

	server   *pgserver.Server
	reopener *pgserver.Reopener
	member   *cluster.Member
	done     chan struct{} // closed when the connection has ended

	repaired bool // the last connection has repaired the database, and this one has not closed it since; under accessMu

	wal wal.Tail // read once for roles and for sequences

	ctl          *pgx.Conn         // main's roles: fence and settings
	controls     *shard.Controls   // the control connections of secondary shards
	watch        *pgx.Conn         // watchdog
	position     *pgx.Conn         // reads the replication slot's position
	syncTestConn *pgx.Conn         // runs the test commit, and then the commits of proveFlushes
	globals      *pgx.Conn         // roles and settings
	undo         *pgx.Conn         // reads what must be undone, if anything
	committed    catalog.Committed // reads commits that wait, for changes of roles
	replays      []*replay.Shared  // connections that replay secondary shards in turn
	aside        *replay.Shared    // a further connection, for batches that take long; nil if the server has no room for it

	databases *database.Set     // nil until the server has been examined
	session   *shard.Session    // main's; nil until the connections are open
	parts     []*shard.Session  // the sessions of all shards, main's first; mu guards it
	roles     *pgroles.Follower // nil until the connections are open
	exporter  *export.Exporter  // nil until the connections are open

	probed       internals.Report // the results of the probes when the connection began
	mayUnpublish atomic.Bool      // see proveDecoding

	start       time.Time                    // start time of the postmaster
	mark        pgserver.Mark                // identifies the server, the database and its publication
	state       pgserver.State               // the database's state when the connection began
	flushed     entry.LSN                    // the server's flush position when the connection began
	redelivered entry.LSN                    // the server's position at the beginning, from which the stream sends commits again
	resumptions map[entry.Database]entry.LSN // redelivered for each database

	listChanged chan struct{} // holds a token when the server has other databases than before
	sending     atomic.Int64  // when the server was last seen to have a process that serves the stream, in Unix nanoseconds
	readOnly    readOnlyDefault
	risks       risks // under mu
}

// readOnlyDefault is whether clients' transactions are read-only by default.
type readOnlyDefault struct {
	loadedAt atomic.Pointer[time.Time] // when the server has last loaded its configuration, as the watchdog has seen

	mu      sync.Mutex
	set, on bool // set reports that this connection has set the default, and on is its value
}

func (r *Region) newConnection(ctx context.Context, db *pgserver.Server, member *cluster.Member) *connection {
	return &connection{
		region: r, shards: r.shards, main: r.main, ledger: r.ledger, cfg: r.cfg, mu: r.mu, log: r.log,
		server: db, member: member, done: make(chan struct{}), controls: shard.NewControls(ctx.Done()), listChanged: make(chan struct{}, 1),
	}
}

// run returns nil when ctx ends, and an error when the connection to PostgreSQL is lost, when the
// database must be replaced (pgserver.ErrReplace), or when it must be identified again
// (pgserver.ErrBeginAgain).
func (c *connection) run(ctx context.Context) error {
	defer c.end()
	c.server.Gauge.Changed() // nobody has read the WAL meanwhile
	if err := c.connect(ctx); err != nil {
		return endOf(ctx, err)
	}
	if err := c.pastBlockers(ctx, c.session.PlaceAll); err != nil {
		return endOf(ctx, err)
	}
	names, err := catalog.ShardNames(ctx, c.ctl)
	if err != nil {
		return endOf(ctx, err)
	}
	if c.main.Alone() {
		if err := c.adoptShards(ctx, names, c.main.Group().Status().Membership); err != nil {
			return endOf(ctx, err)
		}
	}
	applied := paxosgroup.Slot(c.session.Replay().Progress())
	if id, _ := c.member.Current(); id.Rewind != "" {
		if err := c.joinAll(ctx); err != nil {
			return endOf(ctx, err)
		}
		return endOf(ctx, c.rewind(ctx, id.Rewind, id.RewindFrom))
	}
	c.mu.Update(func() {
		c.region.conn = c
		c.session.Attach()
	})
	for _, s := range c.shards.All()[1:] { // while the database is open to us
		if _, err := c.attach(ctx, s); err != nil {
			return endOf(ctx, err)
		}
	}
	err = c.serve(ctx, applied)
	if errors.Is(err, errRewind) && ctx.Err() == nil {
		// Use the existing connections: opening others would require opening the database.
		id, _ := c.member.Current()
		err = endOf(ctx, c.rewind(ctx, id.Rewind, id.RewindFrom))
	}
	return err
}

// serve runs the connection's goroutines until the first fails. applied is where the database is in main's log.
func (c *connection) serve(ctx context.Context, applied paxosgroup.Slot) error {
	c.mu.Update(c.region.carried.ForgetWAL)
	g, together := errgroup.WithContext(ctx)
	c.controls.CancelOn(together.Done())
	for _, run := range []func(context.Context) error{
		c.resolveDoubts, c.watchdog, c.guardOtherDatabases, c.throttle, c.raiseLevel, c.newVetter().Run, c.roles.Run, c.repeatProbes, c.proveDecoding,
		c.truncateLogs, c.session.PredecodeWAL, c.shards.Expedite, c.runMainRoles,
		c.databases.Run, c.proveFlushes, c.watchWaits, c.endOversized, c.tryLogins, c.noteIntact, c.session.ServeParents,
	} {
		g.Go(func() error { return run(together) })
	}
	g.Go(func() error {
		c.roles.AwaitSetBack(together, applied)
		return c.session.RunReplay(together)
	})
	g.Go(func() error { return c.captureToTheEnd(ctx, together) })
	g.Go(func() error { return c.confirmApplied(together) })
	c.shards.ForEach(together, g, func(ctx context.Context, s *shard.Shard) (err error) {
		if s.IsMain() {
			return nil
		}
		se := s.Snapshot().Session
		if se == nil { // the shard was made since
			if se, err = c.attach(ctx, s); err != nil {
				return endOf(ctx, err)
			}
		}
		g.Go(func() error { return se.RunReplay(ctx) })
		if err := se.RunRoles(ctx); !errors.Is(err, shard.ErrDivergent) {
			return err
		}
		return nil // runMainRoles closes the database
	})
	return g.Wait()
}

// runMainRoles is RunRoles for main, between the steps that need main's control connection.
func (c *connection) runMainRoles(ctx context.Context) error {
	if err := c.region.health.Watch(ctx, health.Start, c.prepare); err != nil {
		return endOf(ctx, err)
	}
	if err := c.session.RunRoles(ctx); !errors.Is(err, shard.ErrDivergent) {
		return err
	}
	if err := c.finish(ctx); err != nil && ctx.Err() == nil {
		c.log.Warn("commits of other shards may be discarded too", "err", err)
	}
	return c.quarantine(ctx)
}

func (c *connection) synchronous() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.region.database.synchronous
}

// end ends the connection: nothing is proposed or confirmed any more. If the database was closed to clients it is
// closed again, because it had been opened for the sidecar's own sessions.
func (c *connection) end() {
	r := c.region
	c.main.Group().SetElectable(false)
	for _, part := range c.parts {
		part.Shard().Group().SetElectable(false)
	}
	var blocked bool
	c.mu.Update(func() {
		blocked, r.ajar = r.Blocked() || r.ajar, false
		r.database.led, r.database.synchronous = false, false
		if r.conn == c {
			r.database.further = c.databases.Records()
		}
		r.conn, r.stream, r.unapplied, r.unwatched = nil, nil, unapplied{}, false
		r.health.Clear(health.TruncationBlocked)
		r.health.Clear(health.ServerAtRisk)
		for _, part := range c.parts {
			r.database.led = part.Detach() || r.database.led
		}
	})
	close(c.done)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	if blocked {
		if err := c.server.RefuseConnections(ctx); err != nil {
			c.log.Warn("cannot close the database to clients again", "err", err)
		}
	}
	for _, conn := range c.conns() {
		if *conn != nil {
			(*conn).Close(ctx)
		}
	}
	c.controls.Close(ctx)
	c.databases.Close()
	for _, part := range c.parts {
		part.Close()
	}
	for _, shared := range c.replays {
		shared.Close()
	}
	if c.aside != nil {
		c.aside.Close()
	}
}

// conns lists the plain connections, by their purpose.
func (c *connection) conns() map[purpose.Purpose]**pgx.Conn {
	return map[purpose.Purpose]**pgx.Conn{
		purpose.Control: &c.ctl, purpose.Watchdog: &c.watch,
		purpose.Position: &c.position, purpose.Proof: &c.syncTestConn, purpose.Globals: &c.globals, purpose.Undo: &c.undo,
		purpose.Vetting: &c.committed.Exporter, purpose.VettingSnapshot: &c.committed.Importer,
	}
}

func (r *Region) incarnationName() string { return pgserver.InstanceName(r.database.incarnation) }

// What a leader does when its connection to PostgreSQL ends depends on the answer to
// its next login:
//
//   - The server accepts connections: the leader starts a new connection in the same
//     term, and clients that wait in COMMIT keep waiting.
//   - The server is shutting down. The leader still proposes its last commits; then
//     another region leads.
//   - The server crashed, or is gone. Another region leads at once, if there is one with
//     a vote and a database.
const (
	// A server that is shutting down and has committed nothing for quietFor is taken to
	// be done. lastCommitsWithin bounds the wait for that.
	quietFor          = 50 * time.Millisecond
	lastCommitsWithin = 2 * time.Second
)

// followerAsksWithin bounds a follower's question whether its server is shutting down.
const followerAsksWithin = time.Second

// adminShutdown is the SQLSTATE with which a server ends its sessions.
const adminShutdown = "57P01"

// captureToTheEnd runs capture as long as the rest of the session, and longer while a
// leader's server is shutting down. Any server that is shutting down keeps the stream's
// connection, by which its last sessions are released.
func (c *connection) captureToTheEnd(ctx, together context.Context) error {
	lasting, stop := context.WithCancel(ctx)
	defer stop()
	var last sync.WaitGroup
	var kept *capture.Stream
	last.Go(func() {
		select {
		case <-lasting.Done():
		case <-together.Done():
			if c.shutsDown(lasting, context.Cause(together)) {
				c.lastCommits(lasting)
				kept = c.keepStream()
			}
			stop()
		}
	})
	err := c.runCapture(lasting)
	stop()
	last.Wait()
	if kept != nil {
		go func() { // Leadership must not wait for it.
			c.log.Debug("the last connection to a server that was shutting down has ended", "err", c.server.AssistShutdown(ctx, kept.LeftOver))
		}()
	}
	return err
}

// keepStream returns the running stream, whose connection then outlasts it; nil if there is none.
func (c *connection) keepStream() *capture.Stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.region.stream != nil {
		c.region.stream.KeepConnection()
	}
	return c.region.stream
}

// takesWrites reports whether this region takes the writes of any shard. The caller holds mu.
func (c *connection) takesWrites() bool {
	return slices.ContainsFunc(c.shards.Running(), (*shard.Shard).Writable)
}

// shutsDown asks the server whether it is shutting down. why is the error that ended the rest of the session.
func (c *connection) shutsDown(ctx context.Context, why error) bool {
	c.mu.Lock()
	led := c.takesWrites()
	c.mu.Unlock()
	if !led && !pgserver.IsCode(why, adminShutdown) { // The region stays electable meanwhile, although its server may hang.
		ctx, cancel := context.WithTimeout(ctx, followerAsksWithin)
		defer cancel()
		return pgserver.IsCode(c.server.Knock(ctx), pgsession.CodeCannotConnectNow)
	}
	err := c.server.Knock(ctx)
	if err != nil && ctx.Err() == nil && !pgserver.IsCode(err, pgsession.CodeCannotConnectNow) {
		// The server may be hanging. Give up leadership now instead of waiting until
		// all connections to it have ended.
		c.shards.GiveWay(why)
	}
	return pgserver.IsCode(err, pgsession.CodeCannotConnectNow)
}

// lastCommits returns when a leader's server that is shutting down has made its last
// commit, and all its commits are effective. Their clients are gone, but nothing has to
// be undone when the server is back.
func (c *connection) lastCommits(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lastCommitsWithin)
	defer cancel()
	tick := time.NewTicker(quietFor / 5)
	defer tick.Stop()
	for begun := time.Now(); ; {
		select {
		case <-ctx.Done(): // at once after a crash, because capture has ended too
			return
		case now := <-tick.C:
			c.mu.Lock()
			quiet := now.Sub(begun) > quietFor && now.Sub(c.ledger.LastCommit) > quietFor &&
				!slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return s.Unresolved() > 0 })
			led := c.takesWrites()
			c.mu.Unlock()
			if quiet || !led {
				return
			}
		}
	}
}

// comeBack is called when a connection has ended with err, and reports whether the next connection should begin at
// once. If not, a leader has given up leadership, unless no other region can take it.
func (r *Region) comeBack(ctx context.Context, db *pgserver.Server, err error) bool {
	r.mu.Lock()
	led := r.database.led
	r.database.led = false
	r.mu.Unlock()
	leads := slices.ContainsFunc(r.shards.All(), func(s *shard.Shard) bool { return s.Group().Status().Role == paxosgroup.Leader })
	// A server that accepts connections but does not work loses the leadership all the same: either the next
	// connection takes no writes, or the proofs fail.
	if led && leads && db.Knock(ctx) == nil {
		return true
	}
	r.shards.GiveWay(err)
	return false
}
