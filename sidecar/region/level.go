package region

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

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
