package region

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/internals"
	"quorate/replication/preflight"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/region/pgroles"
	"quorate/sidecar/region/sqlviews"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// This file joins package database to the region.

// idleViewsEvery is how often the views of a further database are published while nothing is written there.
const idleViewsEvery = 5 * time.Second

// connectDatabases connects all replicated databases. If one of them is unfit, the region is to be seeded.
func (c *connection) connectDatabases(ctx context.Context) error {
	c.databases = database.NewSet(database.Config{
		Region: databasesRegion{c}, Monitor: c.mu, Server: c.server, Logger: c.log, Name: c.cfg.Region, Shard: c.main.Name(), DataDir: c.cfg.DataDir,
		ClusterID: c.region.clusterID, Incarnation: c.region.database.incarnation, Unfit: c.unfitForFurther(), ObstacleElsewhere: c.region.obstacleElsewhere,
		Committed: &c.committed, WithoutRoles: !c.cfg.ReplicateRoles, Refused: c.region.carried.NoteRefused, WantsSnapshot: c.region.snapshots.Want,
		Prepare: c.prepareFurther, NewSampler: c.newSampler, Replay: c.furtherReplay, Streaming: c.streamingConfig, Serve: c.serveDatabase,
	})
	err := c.databases.Connect(ctx)
	if errors.Is(err, pgserver.ErrReplace) {
		c.mu.Update(func() { c.region.markDefect(defectOf(err), err.Error()) })
		return c.quarantine(ctx)
	}
	c.resumptions = c.databases.Resumptions()
	c.resumptions[entry.FirstDatabase] = c.redelivered
	return err
}

func (c *connection) unfitForFurther() string {
	switch {
	case !c.cfg.ReplicateRoles:
		return "replicate_roles is off in this region: turn it on in all regions"
	case pgroles.Lost(c.probed):
		return "this region's server has failed a probe that the replication of roles needs: see paxosctl doctor"
	}
	return ""
}

func (c *connection) newSampler(ctx context.Context, conn *pgx.Conn) (*sequence.Sampler, error) {
	if c.probed.Failed(internals.WALSequences) {
		return sequence.NewSamplerWithoutWAL(ctx, conn)
	}
	return sequence.NewSampler(ctx, conn)
}

// prepareFurther is what setUpDatabase and refuseLostFeatures do in the first database.
func (c *connection) prepareFurther(ctx context.Context, d *database.Database, conn *pgx.Conn, made bool) (err error) {
	stop := c.region.endBlockers(ctx, c.server, conn)
	defer func() {
		if closed := stop(); closed {
			err = errors.Join(errClosedForUpgrade, err)
		}
	}()
	if err := c.recogniseFurther(ctx, d, conn, made); err != nil {
		return err
	}
	if _, current := c.region.upgraded.Load(d.SlotName()); !current && !made {
		id, _ := c.member.Current()
		if err := followRecovery(ctx, conn, id); err != nil {
			return err
		}
		if err := catalog.Install(ctx, conn, catalog.Options{ClusterID: fmt.Sprintf("%016x", id.ClusterID), Region: c.cfg.Region, Shard: c.main.Name()}); err != nil {
			return err
		}
		if err := errors.Join(catalog.ProtectKey(ctx, conn), noteRecovery(ctx, conn, id)); err != nil {
			return err
		}
	}
	c.region.upgraded.Store(d.SlotName(), nil)
	return catalog.SetLostFeatures(ctx, conn, c.region.prober.Report().Reasons())
}

func (c *connection) furtherReplay(d *database.Database) replay.Config {
	cfg := c.replayConfig(d, d.OriginName(), func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		outcome, err := catalog.ApplyFurtherGlobals(ctx, conn, content)
		d.NoteApplied(outcome, err)
		return err
	})
	cfg.Builder = d.Builder
	return cfg
}

// serveDatabase does the periodic work of one database.
func (c *connection) serveDatabase(ctx context.Context, d *database.Database) error {
	g, ctx := errgroup.WithContext(ctx)
	views := &sqlviews.Publisher{
		Region: c.cfg, ClusterID: c.region.clusterID, Shards: c.shards, Session: d.Periodic, Health: c.region.health, Log: d.Log,
		Synchronous: c.synchronous, Database: d.ID, Clients: c.region.gatewayClients,
	}
	if views.Clients != nil {
		views.Clients.SetKey(d.ID, d.Keys.Current)
	}
	if !d.IsFirst() {
		views.Due = d.Gauge.DueWithin(idleViewsEvery)
	}
	g.Go(func() error { return views.Run(ctx) })
	for _, run := range []func(context.Context, *database.Database) error{c.sampleSequences, c.sendUnreported, repeatAnalyze, c.announceBuilds, c.fitBrakes,
		c.followLevel, c.shareSnapshots, hideSessions} {
		g.Go(func() error { return run(ctx, d) })
	}
	d.Builder.Run(ctx)
	return g.Wait()
}

// hideRetry is the pause after a reader of pg_stat_activity was in the way of hideSessions.
const hideRetry = 10 * time.Second

// hideSessions retries catalog.HideSessions until it succeeds, or ctx ends.
func hideSessions(ctx context.Context, d *database.Database) error {
	hiding := pgserver.PeriodicCheck{What: "replace pg_stat_activity", Log: d.Log}
	for {
		err := d.Periodic(ctx, func(conn *pgx.Conn) error { return catalog.HideSessions(ctx, conn) })
		if err == nil || tick.Sleep(ctx, hideRetry) != nil {
			return nil
		}
		if !catalog.IsLocked(err) {
			_ = hiding.Failed(err) // without a bound it only logs
		}
	}
}

// databasesRegion implements database.Region.
type databasesRegion struct{ c *connection }

func (f databasesRegion) Standing() database.Standing {
	main := f.c.main
	return database.Standing{
		Proposing: main.Proposing(), Writable: main.Writable(), Follows: main.Settled() && main.Proposing().IsZero(),
		Level: f.c.region.logLevel,
	}
}

func (f databasesRegion) Alone() bool { return f.c.main.Alone() }

func (f databasesRegion) Keeps(fault error) (bool, error) {
	c := f.c
	return c.region.keeps(c.member, c.mark, c.start, fault)
}

func (f databasesRegion) Serves(all []entry.Database) {
	f.c.shards.KeepDatabases(all)
	f.c.region.Confirm() // positions may have waited for a database that has left
}

func (f databasesRegion) NoteDraw(db entry.Database) {
	f.c.ledger.NoteDraw(db)
	f.c.mu.Notify()
}

func (f databasesRegion) AwaitConfirmed(ctx context.Context, term paxosgroup.Ballot, end entry.LSN) error {
	var unknown error
	err := f.c.mu.Await(ctx, func() (confirmed bool) {
		if term.IsZero() || f.c.region.conn != f.c {
			unknown = errTermEnded
			return true
		}
		confirmed, unknown = f.c.region.confirmedTo(end, map[*shard.Shard]paxosgroup.Ballot{f.c.main: term}, false)
		return confirmed || unknown != nil
	})
	return errors.Join(err, unknown)
}

func (f databasesRegion) AwaitEffective(ctx context.Context, term paxosgroup.Ballot, end entry.LSN) error {
	ended := false
	err := f.c.mu.Await(ctx, func() bool {
		ended = term.IsZero() || f.c.region.conn != f.c || f.c.main.Proposing() != term
		return ended || f.c.region.EffectiveTo(end)
	})
	if ended {
		return errTermEnded
	}
	return err
}

func (f databasesRegion) BetweenBatches(ctx context.Context, step func() error) error {
	if err := f.c.main.LockApplying(ctx); err != nil {
		return err
	}
	defer f.c.main.UnlockApplying()
	return step()
}

// databases returns the databases of the present connection; nil if there is none. The caller holds mu.
func (r *Region) databases() *database.Set {
	if r.conn == nil {
		return nil
	}
	return r.conn.databases
}

// Databases lists the further databases by name. While the server is not connected, it lists the databases of the last connection.
func (r *Region) Databases() []catalog.Database {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conn == nil {
		return r.database.further
	}
	return r.databases().Records()
}

// LedDatabases is Databases while this region takes the writes of main. Only then is no database missing that the cluster has.
func (r *Region) LedDatabases() (all []catalog.Database, leads bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.databases().Records(), r.conn != nil && r.main.Writable()
}

// ReplicateDatabase makes a local database of the leader a further one.
func (r *Region) ReplicateDatabase(ctx context.Context, name string) error {
	r.mu.Lock()
	further, leads, leader := r.databases(), r.main.Writable(), r.main.TermRegion()
	r.mu.Unlock()
	if further == nil || !leads {
		return &admin.NotLeaderError{Leader: leader}
	}
	return further.Replicate(ctx, name)
}

// Databases is Region.Databases.
func (r Routes) Databases() []catalog.Database { return r.region.Databases() }

// Connected reports whether the sidecar is connected to its server, and so knows its databases.
func (r Routes) Connected() bool { return r.present() != nil }

// IsLocalDatabase is database.Set.IsLocal. Without a connection it reports true.
func (r Routes) IsLocalDatabase(name string) bool {
	further := r.present()
	return further == nil || further.IsLocal(name)
}

func (r Routes) present() *database.Set {
	r.region.mu.Lock()
	defer r.region.mu.Unlock()
	return r.region.databases()
}

// AwaitDatabase reports whether a name is that of a further database. It waits while the server is not connected, and
// while the database is released or about to be connected.
func (r Routes) AwaitDatabase(ctx context.Context, name string) (replicated bool, err error) {
	err = r.region.mu.Await(ctx, func() (final bool) {
		if further := r.region.databases(); further != nil {
			replicated, final = further.Lookup(name)
		}
		return final
	})
	return replicated, err
}

// connectedWithin bounds how long a command on a database waits for the sidecar's connection to the server.
const connectedWithin = 10 * time.Second

func (r Routes) connected(ctx context.Context) (further *database.Set, err error) {
	ctx, cancel := context.WithTimeout(ctx, connectedWithin)
	defer cancel()
	if err := r.region.mu.Await(ctx, func() bool { further = r.region.databases(); return further != nil }); err != nil {
		return nil, fmt.Errorf("the sidecar is not connected to PostgreSQL: %w", err)
	}
	return further, nil
}

// ReleaseDatabase is database.Set.Release.
func (r Routes) ReleaseDatabase(ctx context.Context, release database.Release) (end func(), err error) {
	further, err := r.connected(ctx)
	if err != nil {
		return nil, err
	}
	return further.Release(ctx, release)
}

// CheckCreation is database.Set.CheckCreation.
func (r Routes) CheckCreation(ctx context.Context, creation database.Creation) error {
	further, err := r.connected(ctx)
	if err != nil {
		return err
	}
	return further.CheckCreation(ctx, creation)
}

// ExpectCreation is database.Set.ExpectCreation.
func (r Routes) ExpectCreation(ctx context.Context, name string, process uint32) (*database.Arrival, error) {
	further, err := r.connected(ctx)
	if err != nil {
		return nil, err
	}
	return further.ExpectCreation(ctx, name, process)
}

// PrepareChange is database.Set.PrepareChange. Without a connection it leaves the command to the vetting of its commit.
func (r Routes) PrepareChange(ctx context.Context, name string, a sqltext.AccessOptions) (end func(), err error) {
	if further := r.present(); further != nil {
		return further.PrepareChange(ctx, name, a)
	}
	return nil, nil
}

// guardEvery is how often the other databases of the server are looked at. The watchdog sees
// within watchInterval that there is another one.
const guardEvery = 10 * time.Second

// guardSkippedMax is how long the checks are skipped while all is well and the WAL shows no change of any database's
// catalogs. Each check costs the server a new process for every database. The first check after this time comes a minute
// after the previous one.
const guardSkippedMax = time.Minute - guardEvery/2

// guardOtherDatabases keeps tables out of the server's other databases. What it finds there never ends the
// session: the region goes on, and HEALTH tells.
// See docs/decisions/schema-changes.md#roles-and-other-databases.
func (c *connection) guardOtherDatabases(ctx context.Context) error {
	looking := pgserver.PeriodicCheck{What: "guard the other databases", Log: c.log}
	due := c.server.Catalogs.DueWithin(guardSkippedMax)
	for templates := true; ; {
		found, err := c.databases.Guard(ctx, templates)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			_ = looking.Failed(err) // without a bound it only logs
		} else {
			looking.Succeeded()
			c.region.noteDatabases(found)
			templates = false // the next CREATE DATABASE of a script would wait for a session with its template
		}
		for again := false; !again; {
			select {
			case <-ctx.Done():
				return nil
			case <-tick.After(guardEvery):
				again = due() || err != nil || len(found) > 0
			case <-c.listChanged:
				again = true
			}
		}
	}
}

// noteDatabases reports what is wrong with other databases, and logs what is new.
func (r *Region) noteDatabases(found []preflight.Problem) {
	problems := make([]health.Problem, len(found))
	for i, p := range found {
		problems[i] = health.Of(p.Text, p.SQL())
	}
	before := r.health.Set(health.OtherDatabases, problems...)
	for i, p := range found {
		if !slices.Contains(before, problems[i]) {
			r.log.Warn("another database of the server needs attention", "problem", p.String())
		}
	}
}
