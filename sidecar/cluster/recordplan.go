package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/diagnosis"
)

// plan is a change of the record, and of the votes with it.
type plan struct {
	next    paxosgroup.Membership
	changes []string
	// replaced are the replicas whose regions get new machines.
	replaced []paxosgroup.Member
	moved    []string // regions that keep their machines, at other addresses
	drains   bool     // a region that was in service
}

// planChange checks a record that is to replace the one in now, completes it, and returns the
// membership that goes with it. It asks no region.
func planChange(cfg *config.Config, now paxosgroup.Membership, record *config.Record) (p plan, err error) {
	was, err := config.DecodeRecord(now.Record)
	if err != nil {
		return p, err
	}
	if was == nil {
		return p, ErrNoRecord
	}
	record.Version, record.FirstAddresses = was.Version, slices.Clone(was.FirstAddresses)
	record.Normalize()
	for _, old := range was.Regions {
		switch is := record.Region(old.Name); {
		case is == nil && !old.Leaving:
			return p, fmt.Errorf("region %s is missing in the record, but was not removed", old.Name)
		case is == nil:
		case old.Leaving && !is.Leaving:
			return p, fmt.Errorf("region %s is still being removed: repeat the command when paxosctl cluster show no longer lists it", old.Name)
		case is.Leaving && !old.Leaving:
			is.Invitation, is.Replicas = nil, nil
			for _, m := range replicasOf(now, old.Name) {
				is.Replicas = append(is.Replicas, int(m.ID))
			}
		case !old.Region().HasDatabase() && is.Kind != old.Kind:
			return p, fmt.Errorf("region %s is a %s and has no database: remove it, and add it again as a %s", old.Name, old.Kind, is.Kind)
		case is.Region().IsGateway() && is.Kind != old.Kind:
			return p, fmt.Errorf("region %s is a %s and cannot become a gateway: remove it, and add it again as one", old.Name, old.Kind)
		case is.Invites(&old):
			p.replaced = append(p.replaced, replicasOf(now, old.Name)...)
		case is.Peer != old.Peer:
			p.moved = append(p.moved, old.Name)
		}
	}
	if err := errors.Join(cfg.CheckRecord(record), checkDrained(record)); err != nil {
		return p, err
	}
	p.drains = slices.ContainsFunc(record.Regions, func(r config.RecordedRegion) bool { return r.Drained && !was.Drained(r.Name) })
	if p.changes = was.Changes(record); len(p.changes) > 0 {
		record.Version++
	}
	if p.next, err = conform(now, record); err != nil {
		return p, err
	}
	if from, to := Durability(now), Durability(p.next); to < from {
		// The check of the record has counted regions that have yet to join.
		if stated := record.Settings.DurabilityRegions; to < (p.next.Voters()-1)/2 && (stated < 0 || to < stated) {
			return p, fmt.Errorf("the regions that have joined so far would survive the loss of only %d: wait until the others vote", to)
		}
		p.changes = append(p.changes, fmt.Sprintf("the cluster survives the loss of %s instead of %d", diagnosis.Counted(to, "region"), from))
	}
	return p, nil
}

func replicasOf(m paxosgroup.Membership, region string) []paxosgroup.Member {
	return slices.DeleteFunc(slices.Clone(m.All()), func(x paxosgroup.Member) bool { return x.Region != region })
}

// conform returns the membership that a record asks for, as far as that is possible at once:
// learners get their votes when they have caught up, and quorums that count on them wait for that.
func conform(now paxosgroup.Membership, record *config.Record) (paxosgroup.Membership, error) {
	next := now
	next.Members, next.Record = nil, record.Encode()
	for _, member := range now.Members {
		if !record.Stays(member.Region) {
			continue
		}
		if member.Kind != paxosgroup.Learner && len(replicasOf(now, member.Region)) == 1 {
			member.Kind = kindOf(record.Region(member.Region).Kind)
		}
		next.Members = append(next.Members, member)
	}
	next.Phase1, next.Phase2 = record.Settings.Consensus.Phase1Quorum, record.Settings.Consensus.Phase2Quorum
	if slices.ContainsFunc(record.Regions, func(r config.RecordedRegion) bool { return awaitsVote(next, r) }) {
		kept := next
		if kept.Phase1, kept.Phase2 = now.Phase1, now.Phase2; kept.Validate() == nil {
			return kept, nil
		}
	}
	if err := next.Validate(); err != nil {
		return next, fmt.Errorf("the regions that have joined so far cannot run the cluster: %w", err)
	}
	return next, nil
}

// awaitsVote reports whether a region should vote, and does not yet.
func awaitsVote(m paxosgroup.Membership, r config.RecordedRegion) bool {
	return !r.Leaving && r.Region().Votes() && !slices.ContainsFunc(replicasOf(m, r.Name), func(x paxosgroup.Member) bool { return x.Kind != paxosgroup.Learner })
}

// checkQuorums returns an error unless the members that answer can elect a leader and commit. Those
// of drained regions do not count, because they may be switched off at any time.
func checkQuorums(shard string, m paxosgroup.Membership, answers func(paxosgroup.Member) bool, drained func(region string) bool) error {
	var silent, resting, reasons []string
	up, leader := map[paxosgroup.ReplicaID]bool{}, false
	for _, member := range m.Members {
		switch {
		case member.Kind == paxosgroup.Learner:
		case drained(member.Region):
			resting = append(resting, member.Region)
		case !answers(member):
			silent = append(silent, member.Region)
		default:
			up[member.ID], leader = true, leader || member.Kind == paxosgroup.Voter
		}
	}
	has := func(id paxosgroup.ReplicaID) bool { return up[id] }
	if leader && m.HasPhase1(has) && m.HasPhase2(has) {
		return nil
	}
	if len(silent) > 0 {
		reasons = append(reasons, "there is no answer from "+strings.Join(silent, ", ")+": start or remove that first")
	}
	if len(resting) > 0 {
		reasons = append(reasons, strings.Join(resting, ", ")+" would be drained")
	}
	phase1, phase2 := m.Quorums()
	return fmt.Errorf("writes in shard %s would stop: it would need %d of %d voters, one of them with a database, and %s",
		shard, max(phase1, phase2), m.Voters(), strings.Join(reasons, "; "))
}

// leaseRoundTrips is how many round trips a lease must last at least.
const leaseRoundTrips = 3

// checkLease refuses a lease that would end before the voters' grants arrive. No region could lead,
// and so none could make it longer again.
func checkLease(lease time.Duration, m paxosgroup.Membership, peers []paxosgroup.PeerStatus) error {
	for _, p := range peers {
		trip := min(cmp.Or(p.MinRoundTrip, p.RoundTrip), cmp.Or(p.RoundTrip, p.MinRoundTrip)) // zero: not measured
		if member, ok := m.Member(p.ID); ok && member.Kind != paxosgroup.Learner && lease < leaseRoundTrips*trip {
			return fmt.Errorf("consensus.lease_duration: a leader could not keep a lease of %v, because the round trip to region %s takes %v: give at least %d times that",
				lease, member.Region, trip.Round(time.Millisecond), leaseRoundTrips)
		}
	}
	return nil
}

// settle takes the steps that follow an operator's change: it closes the invitations of regions
// that have their place in all groups, main's first, unless they are to stay open, and forgets removed
// regions for which gone is true.
func settle(record *config.Record, groups []paxosgroup.Membership, stayOpen func() bool, gone func(region string) bool) {
	record.Regions = slices.DeleteFunc(record.Regions, func(r config.RecordedRegion) bool { return r.Leaving && gone(r.Name) })
	for i, r := range record.Regions {
		if r.Invitation != nil && !slices.ContainsFunc(groups, func(m paxosgroup.Membership) bool {
			replicas := replicasOf(m, r.Name)
			return m.Joint() || len(replicas) != 1 || int(replicas[0].ID) < r.Invitation.FirstReplica || replicas[0].Kind != kindOf(r.Kind)
		}) && !stayOpen() {
			record.Regions[i].Invitation = nil
		}
	}
}

// firstRecord returns the record that the regions' files describe, if they agree with each other
// and with the membership. own is the region whose order of regions is kept.
func firstRecord(own string, files map[string]config.Definition, now paxosgroup.Membership) (*config.Record, error) {
	var errs []error
	base := files[own]
	kinds := func(d config.Definition) (list []string) {
		for _, r := range d.Regions {
			list = append(list, r.Name+" ("+r.Kind+")")
		}
		slices.Sort(list)
		return list
	}
	for _, r := range base.Regions {
		other := files[r.Name]
		if !slices.Equal(kinds(base), kinds(other)) {
			errs = append(errs, fmt.Errorf("region %s lists %s, and region %s lists %s", own, strings.Join(kinds(base), ", "), r.Name, strings.Join(kinds(other), ", ")))
		}
		for _, d := range base.Settings.Differences(other.Settings) {
			errs = append(errs, fmt.Errorf("%s is %s in region %s and %s in region %s", d.Key, d.From, own, d.To, r.Name))
		}
	}
	if len(errs) > 0 {
		return nil, fmt.Errorf("the regions' files differ; correct them and restart those sidecars:\n%w", errors.Join(errs...))
	}
	if _, changes := WantedMembership(&config.Config{Regions: base.Regions, Consensus: base.Settings.Consensus}, now); len(changes) > 0 {
		return nil, fmt.Errorf("the files differ from the membership (%s): run paxosctl member apply first", strings.Join(changes, ", "))
	}
	var regions []config.Region
	for _, r := range base.Regions {
		var views []config.Region // of the other regions
		for name, file := range files {
			if view, _ := (&config.Config{Regions: file.Regions}).Listed(r.Name); name == r.Name {
				r = view
			} else {
				views = append(views, view)
			}
		}
		// Behind NAT the others know a region's address better than it does. Behind relays they disagree.
		if len(views) > 1 && len(slices.Compact(views)) == 1 {
			r = views[0]
		}
		regions = append(regions, r)
	}
	return config.NewRecord(regions, base.Settings), nil
}
