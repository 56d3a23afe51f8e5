package upgrade

import (
	"context"
	"time"
)

// exitDiffers is the exit code of a paxosctl verify that has found a difference.
const exitDiffers = 7

// seedFollowers gives both followers a copy that stems from the leader, as CHANGELOG.md says. isRight fails for
// a database that is still wrong.
func (r *upgrading) seedFollowers(ctx context.Context, isRight func(ctx context.Context, dsn string) error) {
	r.t.Helper()
	leader := r.Leader()
	followers := r.Others(leader)
	r.releasedCommand(ctx, 0, "cluster", "adopt")
	r.releasedCommand(ctx, 0, "member", "drain", followers[1])
	r.AllowCopy(followers...)
	for _, region := range followers {
		r.releasedCommand(ctx, 0, "replay", "seed", "--region", region)
		r.Eventually(3*time.Minute, "the new copy of "+region, func(ctx context.Context) error { return isRight(ctx, r.DSN(region)) })
		r.AwaitEqual(leader, region)
		if region == followers[0] {
			r.releasedCommand(ctx, 0, "member", "undrain", followers[1])
		}
	}
}
