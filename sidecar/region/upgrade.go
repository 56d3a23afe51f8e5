package region

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// A sidecar confirms no commit until it has brought the database to its version. What it runs until
// then must not wait for a COMMIT.

// endBlockerWithin bounds one attempt to end a session that is in the way.
const endBlockerWithin = 30 * time.Second

// errClosedForUpgrade ends a connection that has closed the database while it began. The next connection finds the
// database closed, and keeps it so until the commits in it are decided.
var errClosedForUpgrade = errors.New("the database was closed to clients, because a waiting COMMIT held up the start")

// upgrade brings what is installed in the database to this version.
func (r *Region) upgrade(ctx context.Context, db *pgserver.Server, conn *pgx.Conn, o catalog.Options) error {
	defer r.endBlockers(ctx, db, conn)()
	if err := catalog.Install(ctx, conn, o); err != nil {
		return err
	}
	return catalog.ProtectKey(ctx, conn)
}

// pastBlockers runs a step that may write on the control connection before commits are confirmed.
func (c *connection) pastBlockers(ctx context.Context, step func(context.Context) error) error {
	stop := c.region.endBlockers(ctx, c.server, c.ctl)
	err := step(ctx)
	if closed := stop(); closed {
		return errors.Join(errClosedForUpgrade, err)
	}
	return err
}

// endBlockers ends the sessions whose locks conn waits for, and shows them in HEALTH. A session that waits in
// COMMIT is ended at once, after the database was closed to clients. Any other session is ended after as long as
// readers may hold up replay. stop reports whether the database may have been closed.
func (r *Region) endBlockers(ctx context.Context, db *pgserver.Server, conn *pgx.Conn) (stop func() (closed bool)) {
	begun, closed := time.Now(), false
	connect := func(ctx context.Context) (*pgx.Conn, error) { return db.ConnectToServer(ctx, purpose.Upgrade) }
	// The watch may be stopped as soon as the first session has ended. The others must end all the same.
	stopWatch := pgserver.WatchUpgrade(ctx, conn, connect, func(_ context.Context, watch *pgx.Conn, b *pgserver.UpgradeBlocker) {
		r.health.Set(health.UpgradeBlocked, health.Of(b.Problem()))
		if b == nil || !b.Commits() && time.Since(begun) < r.cfg.Replay.MaxReaderDelay {
			return
		}
		if b.Commits() {
			closed = true
			r.log.Warn("closing the database and terminating the sessions of its clients: a COMMIT that waits for this sidecar holds up the upgrade of schema quorate",
				b.LogAttrs()...)
		}
		ending, cancel := context.WithTimeout(ctx, endBlockerWithin)
		defer cancel()
		switch ended, err := db.EndBlocker(ending, watch, b); {
		case err != nil && ctx.Err() == nil:
			r.log.Warn("cannot terminate a session that holds up the upgrade of schema quorate, retrying", append(b.LogAttrs(), "err", err)...)
		case ended:
			r.log.Warn("terminated a session that held up the upgrade of schema quorate", b.LogAttrs()...)
		}
	})
	return func() bool {
		stopWatch()
		r.health.Clear(health.UpgradeBlocked)
		return closed
	}
}

// levelEvery is how often a leader asks which log level the other regions support,
// while the level can still rise.
const levelEvery = time.Second

// raiseLevel raises the log level, which says what entries may contain, once every
// member supports a higher one: in a rolling upgrade, after the last sidecar was
// replaced. The level is itself written to the log, so that every later leader knows
// it, even one that is down at the moment.
func (c *connection) raiseLevel(ctx context.Context) error {
	for {
		c.mu.Lock()
		level, leads := c.region.logLevel, c.main.Writable()
		c.mu.Unlock()
		waits := ""
		if leads && level < catalog.LevelMax {
			behind := c.membersBehind(ctx)
			if len(behind) == 0 {
				// A migration may hold an object that changes with the level.
				if err := c.recordLevel(ctx); err != nil && !catalog.IsLocked(err) {
					return endOf(ctx, err)
				}
			}
			waits = awaitedGateways(c.cfg, behind)
		}
		c.region.health.Set(health.LogLevel, health.Of(waits, fixes.UpgradeSidecar.Text()))
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(levelEvery):
		}
	}
}

// recordLevel writes the newest level to the database, and so to the log.
func (c *connection) recordLevel(ctx context.Context) error {
	conn, err := c.server.Connect(ctx, purpose.Level)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if err := catalog.RaiseLevel(ctx, conn, catalog.LevelMax); err != nil {
		return err
	}
	c.mu.Update(func() { c.region.logLevel = catalog.LevelMax })
	c.log.Info("log format upgraded: every region supports the new one", "old_level", catalog.LevelMin, "level", catalog.LevelMax)
	return nil
}

// followLevel gives a further database the level of the log, which each database has in a table of its own. The leader
// raises it there, and that reaches the other regions as a commit of this database.
func (c *connection) followLevel(ctx context.Context, d *database.Database) error {
	for known := 0; !d.IsFirst() && known < catalog.LevelMax; {
		c.mu.Lock()
		due := c.main.Writable() && !(c.region.logLevel < catalog.LevelMax)
		c.mu.Unlock()
		if known == 0 || due {
			err := d.Periodic(ctx, func(conn *pgx.Conn) (err error) {
				if known, err = catalog.ReadLevel(ctx, conn); err == nil && due && known < catalog.LevelMax {
					err = catalog.RaiseLevel(ctx, conn, catalog.LevelMax)
				}
				return err
			})
			if err != nil && !pgsession.Lost(err) && !catalog.IsLocked(err) {
				return endOf(ctx, err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(levelEvery):
		}
	}
	return nil
}

// membersBehind returns a member of each other region that does not answer, or cannot read the newest level.
func (c *connection) membersBehind(ctx context.Context) (behind []paxosgroup.Member) {
	var members []paxosgroup.Member
	var regions []string
	for _, m := range c.main.Group().Status().Membership.All() {
		if m.Region != c.cfg.Region && !slices.Contains(regions, m.Region) {
			members, regions = append(members, m), append(regions, m.Region)
		}
	}
	for i, there := range c.region.others.AskEach(ctx, regions, c.region.clusterID).All {
		if there.Err != nil || there.Value.LogLevelMax < catalog.LevelMax {
			behind = append(behind, members[i])
		}
	}
	return behind
}

// awaitedGateways is what HEALTH says of the members that keep the log at its level. It names only gateways, because their
// machines are easily forgotten, or gone for good.
func awaitedGateways(cfg *config.Config, behind []paxosgroup.Member) string {
	var names []string
	for _, m := range behind {
		if cluster.IsGateway(cfg, m) {
			names = append(names, m.Region)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("the log level stays at %d until these gateways are upgraded and answer, or are removed: %s", catalog.LevelMin, strings.Join(names, ", "))
}

// applyLevel applies a log level that another region's leader has written.
func (c *connection) applyLevel(ctx context.Context, conn *pgx.Conn, content []byte) error {
	level, err := catalog.ReplayLevel(ctx, conn, content)
	if err != nil {
		return err
	}
	c.mu.Update(func() { c.region.logLevel = max(c.region.logLevel, level) })
	return nil
}

// The installation raises a database below catalog.LevelMin. Package upgrade decides whether it may do so, and
// whether the database differs from the leader's.

// unfitForLevel is the Unfit of a region whose database was below the log level of its cluster.
const unfitForLevel = "its database had a lower log level than the leader's, and may have other values"

// prepareRaise fails if the database must stay as it is. Otherwise it records the database's log level if that level
// is below upgrade.ValuesLevel, because the installation overwrites the level.
func (r *Region) prepareRaise(ctx context.Context, db *pgserver.Server, conn *pgx.Conn, member *cluster.Member, inc paxosgroup.Incarnation) error {
	stop := r.endBlockers(ctx, db, conn)
	former, err := catalog.ReadFormer(ctx, conn)
	if stop(); err != nil || !upgrade.IsRaised(former.Level) {
		return err
	}
	scope, err := upgrade.Before(former, r.others.AskReleases(ctx, r.cfg.Others(), r.clusterID))
	if err != nil {
		return health.Explain(err, health.NotUpgraded)
	}
	if !upgrade.ComputesValues(former.Level) {
		return nil
	}
	return member.Mark(func(id *cluster.Identity) {
		id.Raise = &upgrade.Raise{Incarnation: inc, From: former.Level, Scope: scope}
	})
}

// applyRaise makes a database count as differing if it alone was below the level. It reports whether that is still undecided.
func (r *Region) applyRaise(member *cluster.Member, inc paxosgroup.Incarnation) (undecided bool) {
	id, _ := member.Current()
	concerned := id.Raise != nil && id.Raise.Incarnation == inc
	differs := concerned && id.Raise.Scope == upgrade.ThisRegion
	if r.shards.SetOwnDiffers(differs); differs {
		r.log.Warn("the database had a lower log level than the leader's, and may have other values", "level", id.Raise.From)
		r.mu.Update(func() { r.database.lowLevel = id.Raise.From })
	}
	return concerned && id.Raise.Scope == upgrade.Undecided
}

// decideRaise asks the other regions until their answers show the scope of the raise, or until ctx ends.
func (r *Region) decideRaise(ctx context.Context, member *cluster.Member, inc paxosgroup.Incarnation) error {
	for tick.Wait(ctx, levelEvery) == nil {
		r.mu.Lock()
		leads := r.main.Writable()
		r.mu.Unlock()
		scope := upgrade.ScopeOf(r.others.AskReleases(ctx, r.cfg.Others(), r.clusterID), leads)
		if scope == upgrade.Undecided || ctx.Err() != nil {
			continue
		}
		if err := member.Mark(func(id *cluster.Identity) {
			id.Raise = &upgrade.Raise{Incarnation: inc, From: id.Raise.From, Scope: scope}
		}); err != nil {
			r.log.Warn("cannot record whether the database had the leader's log level, retrying", "err", err)
			continue
		}
		r.applyRaise(member, inc)
		break
	}
	return nil
}

// lowLevelProblem is what HEALTH says of a database that was below the log level of its cluster. The caller holds mu.
func (r *Region) lowLevelProblem() health.Problem {
	if r.database.lowLevel == 0 {
		return health.Problem{}
	}
	text := fmt.Sprintf("this database had log level %d while the leader's had %d, so it may have other values", r.database.lowLevel, upgrade.ValuesLevel)
	if !r.cfg.Replay.Heal {
		return health.Of(text+", and replay.heal is off", "paxosctl replay seed --region "+r.cfg.Region)
	}
	return health.Of(text+": it gets a copy of the leader's", health.FollowStatus)
}
