package pgroles

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/replaystop"
)

// An image brings its roles to the server before it is complete, and they are set back if the load is given up.
// An entry at which replay has stopped must not take one of them meanwhile.
// See docs/decisions/schema-changes.md#replay.

// setBackWithin limits how long replay waits for the roles after a restart, before it reports a stop. They cannot be
// set back if roles.json is lost.
const setBackWithin = 10 * time.Second

// SpareImageRoles keeps the roles of an image from being set back, until end is called. They are newer than
// those of replay, and the new database needs them. Afterwards the last state is applied once more, because the
// server may then have some roles as replay has them, and some as the image has them.
func (c *Carried) SpareImageRoles() (end func()) {
	c.mu.Update(func() { c.loading = true })
	return func() {
		c.mu.Update(func() { c.loading, c.refused = false, true })
	}
}

// rolesAreSetBack lets replay go on after the last state was applied once more, unless a load has run meanwhile, or
// one of its roles could not be dropped.
func (f *Follower) rolesAreSetBack() {
	brought, unreadable := f.images.BroughtRoles()
	f.mu.Update(func() {
		carried := f.carried
		stays := len(carried.problems) > 0 && (unreadable != nil || carried.hasBeyondLeader(brought))
		if !carried.loading && !carried.refused && !stays {
			f.main.Stops().SetImageRoles(false)
		}
	})
}

// hasBeyondLeader reports whether the server may have one of some roles although the last state lacks it.
func (c *Carried) hasBeyondLeader(roles []string) bool {
	if c.applied == nil {
		return true
	}
	leaders, _ := c.applied.State.Names()
	return slices.ContainsFunc(roles, func(role string) bool { return !slices.Contains(leaders, role) })
}

// AwaitSetBack waits until the roles are set back, if replay had stopped behind the slot applied and the sidecar has
// restarted since a load brought some.
func (f *Follower) AwaitSetBack(ctx context.Context, applied paxosgroup.Slot) {
	stopped := slices.ContainsFunc(f.stoppages.All(), func(s replaystop.Stop) bool {
		return s.Incarnation == f.incarnation && s.Shard == f.main.Stops().StopKey() && s.Ended.IsZero() && s.Slot > applied
	})
	if !stopped {
		return
	}
	if brought, err := f.images.BroughtRoles(); err == nil && len(brought) == 0 {
		return
	}
	var restarted bool
	f.mu.Update(func() {
		if restarted = f.main.Stops().Halt().Stop == nil; restarted {
			f.main.Stops().SetImageRoles(true)
			f.carried.refused = true
		}
	})
	if !restarted { // replay still knows why it has stopped
		return
	}
	limited, cancel := context.WithTimeout(ctx, setBackWithin)
	defer cancel()
	if f.mu.Await(limited, func() bool { return !f.main.Stops().Halt().ImageRoles }) != nil && ctx.Err() == nil {
		f.mu.Update(f.main.Stops().StopForImageRoles)
	}
}
