package region

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// The installation raises a database below catalog.LevelMin. Package upgrade decides whether it may, and whether
// the database differs from the leader's.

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

// applyRaise makes a database count as differing if only it was below the level. It reports whether that is still undecided.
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
