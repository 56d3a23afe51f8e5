package region

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/health"
)

// connect opens the connections and determines the database's position in the log.
func (c *connection) connect(ctx context.Context) error {
	return c.region.health.Watch(ctx, health.Start, func(watched context.Context) error {
		// Each step has a limit of its own, and may begin work that lasts as long as ctx.
		health.WaitFor(watched, "its sessions with the first database", 0)
		if err := c.connectFirst(ctx); err != nil {
			return err
		}
		health.WaitFor(watched, "its sessions with the further databases", 0)
		if err := c.connectDatabases(ctx); err != nil {
			return err
		}
		health.WaitFor(watched, "the sessions of replay", 0)
		return c.connectReplay(ctx)
	})
}

// connectFirst opens the plain sessions with the first database, and checks the database and the server.
func (c *connection) connectFirst(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	shut, err := c.region.openForSession(ctx, c.server)
	if err != nil {
		return err
	}
	if shut {
		c.mu.Update(func() { c.region.KeepBlocked(c.shards.Running()...) })
	}
	for p, conn := range c.conns() {
		if *conn, err = c.server.Connect(ctx, p); err != nil {
			return err
		}
	}
	if c.start, err = c.server.PassLostIDs(ctx, c.ctl); err != nil {
		return err
	}
	if err := c.setUpSessions(ctx); err != nil {
		return err
	}
	state, err := c.server.ReadState(ctx, c.ctl)
	if err != nil {
		return err
	}
	if state.Incarnation != c.region.database.incarnation {
		return fmt.Errorf("%w: incarnation %s, not %s", pgserver.ErrBeginAgain, state.Incarnation, c.region.database.incarnation)
	}
	why, err := c.recognise(ctx)
	if err != nil {
		return err
	}
	if errors.Is(why, pgserver.ErrRestored) {
		return c.giveUpRestored(ctx, why.Error())
	}
	if why != nil {
		c.mu.Update(func() { c.region.markForReseed(why.Error()) })
		return c.quarantine(ctx)
	}
	if c.redelivered, err = c.server.RequireSlot(ctx, c.ctl, state); err != nil {
		if !errors.Is(err, pgserver.ErrReplace) {
			return err
		}
		if c.main.Alone() || c.region.onlyFollowed(c.member, c.mark, c.start) {
			return fmt.Errorf("%w: its replication slot is lost", pgserver.ErrBeginAgain)
		}
		// Other regions lack what was committed without the slot. Close the database to
		// readers, and leave no client waiting for a confirmation: that would also
		// block the creation of a new slot.
		c.mu.Update(func() { c.region.markDefect(role.Surplus, err.Error()) })
		return c.quarantine(ctx)
	}
	if err := c.checkServer(ctx); err != nil {
		return err
	}
	if err := c.refuseLostFeatures(ctx); err != nil {
		return err
	}
	if err := c.examine(ctx); err != nil {
		return err
	}
	c.state = state
	return nil
}

// connectReplay opens the sessions of replay.
func (c *connection) connectReplay(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	state := c.state
	if c.flushed, err = c.server.FlushLSN(ctx, c.ctl); err != nil {
		return err
	}
	logLevel, err := catalog.ReadLevel(ctx, c.ctl)
	if err != nil {
		return err
	}
	c.session = c.newSession(c.main)
	c.roles, c.exporter = c.newRolesFollower(), c.newExporter()
	mainReplay := c.shardReplay(c.session, state.Origin())
	mainReplay.Builder = c.databases.First().Builder
	if err := c.session.StartMain(ctx, state.Opening, mainReplay); err != nil {
		return err
	}
	for n := range catalog.SharedReplays {
		shared, err := replay.NewShared(c.shardReplay(c.session, fmt.Sprintf("%s_shared%d", state.Origin(), n+1)))
		if err != nil {
			return err
		}
		c.replays = append(c.replays, shared)
	}
	room, err := catalog.RoomAside(ctx, c.ctl)
	if err != nil {
		return err
	}
	if room {
		if c.aside, err = replay.NewShared(c.shardReplay(c.session, state.Origin()+"_aside")); err != nil {
			return err
		}
	}
	c.mu.Update(func() {
		c.region.logLevel = logLevel
		c.ledger.Looking, c.ledger.Seen = true, nil
		c.region.health.Clear(health.OutOfService)
	})
	return c.checkPosition(ctx, c.session)
}

// newSession adds a session of a shard, which end closes.
func (c *connection) newSession(s *shard.Shard) *shard.Session {
	cfg := shard.SessionConfig{Connection: c, Server: c.server, Member: c.member, Done: c.done, Controls: c.controls, Databases: c.databases}
	if s.IsMain() {
		cfg.Control = c.ctl
	}
	se := s.NewSession(cfg)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.parts = append(c.parts, se)
	return se
}

// join starts the session of a secondary shard.
func (c *connection) join(ctx context.Context, s *shard.Shard) (*shard.Session, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	se := c.newSession(s)
	cfg := c.shardReplay(se, pgserver.PositionName(c.region.database.incarnation, s.GroupID()))
	cfg.Shared, cfg.Aside = c.replays[int(s.GroupID())%len(c.replays)], c.aside
	if err := se.StartSecondary(ctx, cfg); err != nil {
		return nil, err
	}
	return se, c.checkPosition(ctx, se)
}

// attach is join for a session that serves requests.
func (c *connection) attach(ctx context.Context, s *shard.Shard) (*shard.Session, error) {
	se, err := c.join(ctx, s)
	if err == nil {
		c.mu.Update(se.Attach)
	}
	return se, err
}

// checkPosition gives up the database if it is at an earlier position than it was.
func (c *connection) checkPosition(ctx context.Context, se *shard.Session) error {
	why := se.Restored(c.redelivered)
	if why == "" {
		return nil
	}
	return c.giveUpRestored(ctx, why)
}

// giveUpRestored gives up the database of a server that was set back as a whole. If it has only followed, an adoption loses nothing with it.
func (c *connection) giveUpRestored(ctx context.Context, why string) error {
	noted := c.member.Mark(func(id *cluster.Identity) { id.Restored = why })
	c.mu.Update(func() { c.region.markForReseed(why) })
	return errors.Join(c.quarantine(ctx), noted)
}

// joinAll connects the parts of all other shards, without any of them being asked for
// anything.
func (c *connection) joinAll(ctx context.Context) error {
	if err := c.mu.Await(ctx, func() bool { return c.shards.AllRunning() }); err != nil {
		return err
	}
	for _, other := range c.shards.All()[1:] {
		if _, err := c.join(ctx, other); err != nil {
			return err
		}
	}
	return nil
}

// shardReplay is replayConfig for the log of a shard in the first database.
func (c *connection) shardReplay(se *shard.Session, origin string) replay.Config {
	cfg := c.replayConfig(c.databases.First(), origin, c.roles.Apply)
	cfg.Shard, cfg.Place, cfg.Logger = se.Shard().Name(), se.ReplayPlacement, se.Shard().Logger()
	// Only where the region leads another shard does a COMMIT wait while replay runs.
	cfg.SpareCommits = func() bool { return len(se.Shard().Neighbours()) > 0 }
	return cfg
}

// replayConfig describes the replay of main's log in a database.
func (c *connection) replayConfig(d *database.Database, origin string, applyGlobals func(context.Context, *pgx.Conn, []byte) error) replay.Config {
	return c.region.countingDDL(shardlog.ReplayConfig(replay.Config{
		ConnString: d.Server.SuperuserDSN(), Origin: origin, ApplicationName: d.Server.SessionName(purpose.Replay), Shard: c.main.Name(),
		LockTimeout: c.cfg.Replay.LockTimeout, MaxReaderDelay: c.cfg.Replay.MaxReaderDelay, Publication: catalog.DefaultPublication,
		MayUnpublish: c.mayUnpublish.Load, Logger: d.Log, SameServer: d.SameServer(), IndexMemory: d.Server.IndexMemory(),
	}, shardlog.ReplayHandlers{Compare: c.region.outcomes.Compare, Level: c.applyLevel, Globals: applyGlobals}))
}

// recognise checks whether the database is still the one whose mark was saved. If no
// mark was saved, it saves one.
func (c *connection) recognise(ctx context.Context) (why, err error) {
	now, err := pgserver.ReadMark(ctx, c.ctl, c.region.database.incarnation)
	if err != nil {
		return nil, err
	}
	id, _ := c.member.Current()
	if id.Server != nil {
		if why := id.Server.Differs(now); why != nil {
			if cluster.DatabasesOf(c.main.Group().Status().Membership) > 1 {
				return why, nil
			}
			c.log.Warn("server changed; keeping its database, because no other region has one", "change", why)
			if err := c.region.recordDiscontinuity(); err != nil {
				return nil, err
			}
		}
	}
	c.mark = now
	err = c.member.Mark(func(id *cluster.Identity) {
		if id.Intact != nil && id.Intact.ServerStarted.Equal(c.start) && id.Server != nil && !id.Server.Same(now.Directory) {
			id.Intact = nil // the former mark would not have shown an exchange
		}
		id.Server = &now
	})
	if was := id.Server; was != nil && was.Incarnation == now.Incarnation && was.Differs(now) == nil {
		return nil, nil // a full data_dir must not stop a region whose server was only restarted; its database does not count as intact then
	}
	return nil, err
}

// Operators and their jobs terminate sessions, idle ones above all. So each loop of a connection begins a round with
// pgserver.Reopener.Renew for the sessions that it owns, and repeats a round that has lost a session. The stream goes on
// meanwhile. No commit is confirmed without the rounds of the vetting and the sampler, or while the watchdog has no session.

// setUpSessions prepares the plain sessions that a connection has just opened.
func (c *connection) setUpSessions(ctx context.Context) (err error) {
	if c.reopener, err = c.server.NewReopener(ctx, c.ctl); err != nil {
		return err
	}
	c.controls.Reopener = c.reopener
	return nil
}

// RenewControl implements shard.Connection. It also renews the session of a repair, because the next step may close the database.
func (c *connection) RenewControl(ctx context.Context) (*pgx.Conn, error) {
	if err := c.reopener.Renew(ctx, &c.undo, purpose.Undo, nil); err != nil {
		return nil, err
	}
	err := c.reopener.Renew(ctx, &c.ctl, purpose.Control, nil)
	return c.ctl, err
}
