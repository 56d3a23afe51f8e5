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
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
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
			readers := c.readers(ctx)
			to := catalog.LevelAmong(readers.all(), level >= catalog.LevelShards)
			if to > level {
				// A migration may hold a table whose triggers change with the level.
				if err := c.raiseLevelTo(ctx, level, to); err != nil && !catalog.IsLocked(err) {
					return endOf(ctx, err)
				}
			}
			waits = readers.awaited(level)
		}
		c.region.health.Set(health.LogLevel, health.Of(waits, "apt install ./quorate_VERSION_amd64.deb && systemctl restart quorate"))
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(levelEvery):
		}
	}
}

func (c *connection) raiseLevelTo(ctx context.Context, from, to int) error {
	conn, err := c.server.Connect(ctx, purpose.Level)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if err := c.recordLevel(ctx, conn, to); err != nil {
		return err
	}
	c.log.Info("log format upgraded: every region supports the new one", "old_level", from, "level", to)
	return nil
}

// followLevel gives a further database the level of the log, which each database has in a table of its own. The leader
// raises it there, and that reaches the other regions as a commit of this database.
func (c *connection) followLevel(ctx context.Context, d *database.Database) error {
	for known := 0; !d.IsFirst() && known < catalog.LevelMax; {
		c.mu.Lock()
		level, leads := c.region.logLevel, c.main.Writable()
		c.mu.Unlock()
		if known == 0 || leads && known < level {
			err := d.Periodic(ctx, func(conn *pgx.Conn) (err error) {
				if known, err = catalog.ReadLevel(ctx, conn); err != nil || !leads || known >= level {
					return err
				}
				return catalog.RaiseLevel(ctx, conn, level)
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

// recordLevel writes a level that every member supports to the database, and so to the log.
func (c *connection) recordLevel(ctx context.Context, conn *pgx.Conn, level int) error {
	c.mu.Update(func() { c.levelAgreed = max(c.levelAgreed, level) })
	if err := catalog.RaiseLevel(ctx, conn, level); err != nil {
		return err
	}
	c.mu.Update(func() { c.region.logLevel = max(c.region.logLevel, level) })
	return nil
}

// tagsAllowed reports whether every member reads entries with tags. It is true before the database lets a
// transaction write one, because a tag that is dropped would give a wrong verdict.
func (c *connection) tagsAllowed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(c.region.logLevel, c.levelAgreed) >= catalog.LevelTags
}

// knownLevel returns the log level. A gateway has no database that says it, but none becomes a
// member below catalog.LevelGateways. The caller holds mu.
func (r *Region) knownLevel() int {
	if r.cfg.Own().IsGateway() {
		return catalog.LevelGateways
	}
	return r.logLevel
}

// reader is another member, with the log level that it is known to support.
type reader struct {
	region  string
	gateway bool
	level   int
}

type readers []reader

// readers asks the other members.
func (c *connection) readers(ctx context.Context) readers {
	members, answers := c.askMembers(ctx)
	return c.readersOf(members, answers)
}

// askMembers returns a member of each other region, and the answers in the same order.
func (c *connection) askMembers(ctx context.Context) (members []paxosgroup.Member, _ fanout.Answers[admin.RegionStatus]) {
	var regions []string
	for _, m := range c.main.Group().Status().Membership.All() {
		if m.Region != c.cfg.Region && !slices.Contains(regions, m.Region) {
			members, regions = append(members, m), append(regions, m.Region)
		}
	}
	return members, c.region.others.AskEach(ctx, regions, c.region.clusterID)
}

// readersOf takes what askMembers returns. A region that does not answer may run any version. A gateway
// that does not answer is taken to read the present level: it keeps that from rising, and nothing else.
func (c *connection) readersOf(members []paxosgroup.Member, answers fanout.Answers[admin.RegionStatus]) (all readers) {
	c.mu.Lock()
	present := c.region.logLevel
	c.mu.Unlock()
	for i, m := range members {
		r := reader{region: m.Region, gateway: cluster.IsGateway(c.cfg, m), level: 1}
		if there := &answers.All[i]; there.Err == nil {
			r.level = there.Value.LogLevelMax
		} else if r.gateway {
			r.level = max(present, 1)
		}
		all = append(all, r)
	}
	return all
}

// all returns the level that every member supports.
func (rs readers) all() int {
	level := catalog.LevelMax
	for _, r := range rs {
		level = min(level, r.level)
	}
	return level
}

// below lists the members that are not known to support a level.
func (rs readers) below(level int) (regions []string) {
	for _, r := range rs {
		if r.level < level {
			regions = append(regions, r.region)
		}
	}
	return regions
}

// awaited is what HEALTH says of the members that keep the log at a level; empty if that is not worth telling.
// Gateways are named because their machines are easily forgotten, or gone for good.
func (rs readers) awaited(level int) string {
	if behind := rs.below(catalog.Level); level < catalog.Level && len(behind) > 0 {
		return "some statements are refused and roles are not replicated until the sidecars of these regions are upgraded and answer: " + strings.Join(behind, ", ")
	}
	gateways := slices.DeleteFunc(slices.Clone(rs), func(r reader) bool { return !r.gateway })
	if behind := gateways.below(level + 1); len(behind) > 0 {
		return fmt.Sprintf("the log level stays at %d until these gateways are upgraded and answer, or are removed: %s", level, strings.Join(behind, ", "))
	}
	return ""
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

// RequireLevel implements shard.Connection.
func (c *connection) RequireLevel(ctx context.Context, level int) error {
	members, answers := c.askMembers(ctx)
	old := c.readersOf(members, answers).below(level)
	if len(old) > 0 {
		old = c.readersOf(members, answers.Again(ctx)).below(level)
	}
	if len(old) > 0 {
		return fmt.Errorf("regions %s do not answer, or run a version that knows no shards or not so many: start or upgrade them first", strings.Join(old, ", "))
	}
	return nil
}

// RaiseLevelForShards implements shard.Connection.
func (c *connection) RaiseLevelForShards(ctx context.Context) error {
	level := max(catalog.LevelAmong(c.readers(ctx).all(), true), catalog.LevelShards) // raiseLevel does the rest after an upgrade
	return c.recordLevel(ctx, c.ctl, level)
}
