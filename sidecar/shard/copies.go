package shard

import (
	"time"

	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/status/admin"
)

// copiesLook is how often a region counts the copies of an adopted database.
const copiesLook = 200 * time.Millisecond

// AdoptedFrom returns the region whose database a recovery has adopted, while the first term waits for copies of it; otherwise "".
func (set *Set) AdoptedFrom() string {
	if set.recovered == nil || !set.recovered.AwaitsCopies {
		return ""
	}
	if chosen, _ := set.main.group.Chosen(); chosen > set.main.RecoveredAt() { // a region has led since
		return ""
	}
	return set.recovered.FromDatabase
}

// awaitsCopies reports whether no region may lead yet, because too few have the adopted database.
// Only a region that has it asks. The caller does not hold mu.
func (set *Set) awaitsCopies() bool {
	if set.AdoptedFrom() == "" {
		return false
	}
	main := set.main
	members, copies := main.group.Status().Membership, 1
	for _, r := range main.others.Latest(admin.RegionStatus{Name: main.cfg.Region}, members).Regions {
		if r.Name != main.cfg.Region && r.FollowsLog() {
			copies++
		}
	}
	return !role.MayFollowAdoption(copies, cluster.Durability(members))
}
