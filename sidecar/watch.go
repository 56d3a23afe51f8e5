package sidecar

import (
	"context"
	"time"

	"quorate/sidecar/operator/console"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

const (
	// statusLook is the interval at which the other regions' last answers are looked at.
	statusLook = tick.Idle
	// noSuccessorAfter is how long all followers may be unable to lead before HEALTH says so: a restart takes less.
	noSuccessorAfter = 5 * time.Second
)

// watchRegions has the leader's HEALTH say when no other region could take over, and keeps the console's
// events, until ctx ends.
func (p *parts) watchRegions(ctx context.Context, events *console.Events) error {
	covered := time.Now()
	for tick.Wait(ctx, statusLook) == nil {
		own := admin.RegionStatus{Name: p.cfg.Region, Reachable: true}
		if len(p.region.Health().Current(health.OutOfService, time.Now())) > 0 {
			own.Problems = health.Kinds{health.OutOfService}
			// The publisher of the SQL views usually asks the regions, but it runs only while the database is in service.
			p.main.Peers().AskEach(ctx, p.cfg.Others(), p.clusterID)
		}
		st := p.main.Group().Status()
		leader, _ := st.Membership.Member(st.Leader)
		own.Leader = leader.Region
		v := p.main.Peers().Latest(own, st.Membership)
		v.Leader = own.Leader
		events.Observe(v, time.Now())
		text := diagnosis.NoSuccessor(v, own.Name)
		if text == "" || own.Leader != own.Name {
			covered = time.Now()
		}
		if time.Since(covered) < noSuccessorAfter {
			text = ""
		}
		p.region.Health().Set(health.NoSuccessor, health.Of(text, health.ShowStatus))
	}
	return nil
}
