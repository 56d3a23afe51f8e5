package region

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/replaystop"
)

// An image brings its roles to the server before it is complete, and they are set back if the load is given up.
// An entry at which replay has stopped must not take one of them meanwhile.
// See docs/decisions/replay.md#names-that-are-gone.

// setBackWithin limits how long replay waits for the roles after a restart, before it reports a stop. They cannot be
// set back if roles.json is lost.
const setBackWithin = 10 * time.Second

// spareImageRoles keeps the roles of an image from being set back, until end is called. They are newer than
// those of replay, and the new database needs them. Afterwards the last state is applied once more, because the
// server may then have some roles as replay has them, and some as the image has them.
func (r *Region) spareImageRoles() (end func()) {
	r.mu.Update(func() { r.carried.loading = true })
	return func() {
		r.mu.Update(func() { r.carried.loading, r.carried.refused = false, true })
	}
}

// rolesAreSetBack lets replay go on after the last state was applied once more, unless a load has run meanwhile, or
// one of its roles could not be dropped.
func (c *connection) rolesAreSetBack() {
	brought, unreadable := c.region.seeder(c.server, c.member).BroughtRoles()
	c.mu.Update(func() {
		carried := &c.region.carried
		stays := len(carried.problems) > 0 && (unreadable != nil || carried.hasBeyondLeader(brought))
		if !carried.loading && !carried.refused && !stays {
			c.main.Stops().SetImageRoles(false)
		}
	})
}

// hasBeyondLeader reports whether the server may have one of some roles although the last state lacks it.
func (c *carriedGlobals) hasBeyondLeader(roles []string) bool {
	if c.applied == nil {
		return true
	}
	leaders, _ := c.applied.State.Names()
	return slices.ContainsFunc(roles, func(role string) bool { return !slices.Contains(leaders, role) })
}

// awaitSetBack waits until the roles are set back, if replay had stopped behind the slot applied and the sidecar has
// restarted since a load brought some.
func (c *connection) awaitSetBack(ctx context.Context, applied paxosgroup.Slot) {
	stopped := slices.ContainsFunc(c.region.stoppages.All(), func(s replaystop.Stop) bool {
		return s.Incarnation == c.region.Incarnation() && s.Shard == c.main.Stops().StopKey() && s.Ended.IsZero() && s.Slot > applied
	})
	if !stopped {
		return
	}
	if brought, err := c.region.seeder(c.server, c.member).BroughtRoles(); err == nil && len(brought) == 0 {
		return
	}
	var restarted bool
	c.mu.Update(func() {
		if restarted = c.main.Stops().Halt().Stop == nil; restarted {
			c.main.Stops().SetImageRoles(true)
			c.region.carried.refused = true
		}
	})
	if !restarted { // replay still knows why it has stopped
		return
	}
	limited, cancel := context.WithTimeout(ctx, setBackWithin)
	defer cancel()
	if c.mu.Await(limited, func() bool { return !c.main.Stops().Halt().ImageRoles }) != nil && ctx.Err() == nil {
		c.mu.Update(c.main.Stops().StopForImageRoles)
	}
}
