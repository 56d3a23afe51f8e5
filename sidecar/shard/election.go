package shard

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

// The handicaps and rankings below gather the facts by which package succession decides. None of them waits for the
// monitor, except for the name of the preferred region: a leader also gives way when the goroutine that holds the
// monitor hangs.

// handicapsByName returns the handicaps of a region that the cluster record, the profiles and the comparison show.
func (set *Set) handicapsByName(region string) succession.Handicaps {
	return succession.Drained.If(set.cfg.Record().Drained(region)) | succession.Newer.If(set.Profiles().Newer(region)) |
		succession.Differs.If(set.risk.differs(region))
}

// OwnHandicaps returns this region's handicaps.
func (set *Set) OwnHandicaps() succession.Handicaps {
	return set.handicapsByName(set.cfg.Region) | succession.AtRisk.If(set.risk.is())
}

// reportedHandicaps returns the handicaps that a region's answer shows. applied is what the region has applied by now.
func reportedHandicaps(r admin.RegionStatus, applied paxosgroup.Slot) succession.Handicaps {
	return succession.Resting.If(r.Liveness.GaveWay()) |
		succession.Slow.If(r.Liveness == liveness.Slow || r.Liveness == liveness.Recovering) |
		succession.AtRisk.If(r.Problems.Has(health.ServerAtRisk)) |
		succession.Behind.If(r.Lag > admin.TakeOverLagMax && applied < r.Chosen) |
		succession.Unable.If(r.Obstacle() != "")
}

// known returns a voter as the consensus group and its last answer show it. It asks no region.
func (tr *Transfers) known(voter paxosgroup.Successor) succession.Region {
	r := succession.Region{Name: voter.Region, ID: voter.ID, Applied: voter.Applied, Handicaps: tr.shard.set.handicapsByName(voter.Region)}
	if answer := tr.shard.others.Heard(voter.Region); answer.ReplicaID == voter.ID { // else it has not answered yet
		r.Handicaps |= reportedHandicaps(answer, voter.Applied)
	}
	return r
}

// rank is the paxosgroup.Ranking of the shard's group. So every resignation comes here, also one that the runner decides.
func (tr *Transfers) rank(possible []paxosgroup.Successor) paxosgroup.ReplicaID {
	others := make([]succession.Region, len(possible))
	for i, voter := range possible {
		others[i] = tr.known(voter)
	}
	if d := succession.Decide(succession.Failure, tr.shard.set.OwnHandicaps(), others); len(d.Successors) > 0 {
		return d.Successors[0].ID
	}
	return 0
}

// decide returns whether this leader gives way, and to which of the voters among some members. It asks no region.
func (tr *Transfers) decide(cause succession.Cause, among paxosgroup.Membership) succession.Decision {
	s := tr.shard
	st, preferred := s.group.Status(), s.Preferred()
	heard := answering(st.Peers, s.set.now(), s.group.LeaseDuration())
	var others []succession.Region
	for _, m := range among.Members {
		if m.Kind != paxosgroup.Voter || m.ID == st.ID {
			continue
		}
		r := succession.Region{Name: m.Region, ID: m.ID, Handicaps: succession.Silent}
		if i := slices.IndexFunc(heard, func(p paxosgroup.PeerStatus) bool { return p.ID == m.ID }); i >= 0 {
			r = tr.known(paxosgroup.Successor{ID: m.ID, Region: m.Region, Applied: heard[i].Applied})
		}
		r.Preferred = m.Region == preferred
		others = append(others, r)
	}
	return succession.Decide(cause, s.set.OwnHandicaps(), others)
}

// answering returns the peers that were heard within a second of the last one. The status of a group
// at rest is renewed only with its lease, so it may be that old.
func answering(peers []paxosgroup.PeerStatus, now paxosgroup.Instant, lease time.Duration) []paxosgroup.PeerStatus {
	last := now.Add(-lease)
	for _, p := range peers {
		last = max(last, p.LastHeard)
	}
	return slices.DeleteFunc(slices.Clone(peers), func(p paxosgroup.PeerStatus) bool { return last.Sub(p.LastHeard) > time.Second })
}

// askVoters asks the other voters with a database for their state.
func (tr *Transfers) askVoters(ctx context.Context) []admin.RegionStatus {
	s := tr.shard
	all := s.others.Status(ctx, admin.RegionStatus{Name: s.cfg.Region}, s.set.clusterID, s.group.Status().Membership, true).Regions
	return slices.DeleteFunc(all, func(r admin.RegionStatus) bool {
		return r.Name == s.cfg.Region || r.Kind != cluster.MemberKind(paxosgroup.Voter)
	})
}

// answered returns a voter as a new answer shows it.
func (set *Set) answered(r admin.RegionStatus) succession.Region {
	handicaps := set.handicapsByName(r.Name) | reportedHandicaps(r, r.Applied) | succession.Silent.If(!r.Reachable)
	return succession.Region{Name: r.Name, ID: r.ReplicaID, Applied: r.Applied, Handicaps: handicaps}
}

// objection says why a region's new answer rules it out as a successor; "" if it does not. An earlier answer may have
// hidden that: a region that is still stalled does not say that it gave way.
func (set *Set) objection(cause succession.Cause, r admin.RegionStatus) string {
	if d := succession.Decide(cause, set.OwnHandicaps(), []succession.Region{set.answered(r)}); len(d.PassedOver) > 0 {
		return d.Objections()
	}
	return ""
}

// AskVoters asks the other voters with a database what speaks against them as leaders.
func (tr *Transfers) AskVoters(ctx context.Context) (others []succession.Region) {
	for _, r := range tr.askVoters(ctx) {
		others = append(others, tr.shard.set.answered(r))
	}
	return others
}

// askRivals is AskVoters for a region that was elected. Only a healthy follower could take writes before it.
func (tr *Transfers) askRivals(ctx context.Context, preferred string) (others []succession.Region) {
	for _, r := range tr.askVoters(ctx) {
		rival := tr.shard.set.answered(r)
		rival.Preferred = r.Name == preferred
		rival.Handicaps |= succession.Unable.If(unready(r) != "")
		others = append(others, rival)
	}
	return others
}

// Preferred is the region that should lead the shard. The caller does not hold mu.
func (s *Shard) Preferred() string {
	if s.IsMain() {
		return s.cfg.Current().PreferredLeader
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.placed.Leader
}

// preference returns who should win an election in the shard's group now.
func (tr *Transfers) preference() paxosgroup.Preference {
	s := tr.shard
	p := paxosgroup.Preference{Region: s.Preferred(), HandBack: s.cfg.Current().LeaderHandBack || !s.IsMain(), Turn: s.set.OwnHandicaps().Turn()}
	if s.set.handicapsByName(p.Region).LosesPreference() {
		p.Region = ""
	}
	return p
}

// followPreference keeps the group's preference at what the cluster record, main's log, the profiles,
// the comparison and the checks of the server say, until ctx ends.
func (tr *Transfers) followPreference(ctx context.Context) error {
	var told *paxosgroup.Preference
	for {
		_, _, placed := tr.shard.set.route(tr.shard.name)
		changed, profiled, checked := tr.shard.cfg.Changed(), tr.shard.set.Profiles().Changed(), tr.shard.set.risk.changed()
		if p := tr.preference(); told == nil || p != *told {
			tr.shard.group.SetPreference(p)
			told = &p
		}
		select {
		case <-changed:
		case <-placed:
		case <-profiled:
		case <-checked:
		case <-ctx.Done():
			return nil
		}
	}
}

// Profiles is what elections need to know of the regions' servers. See package profile.
type Profiles interface {
	// StaleIndexes reports whether indexes of this region rest on a collation that has changed.
	StaleIndexes() bool
	// Newer reports whether a region runs a newer major version of PostgreSQL than some voter.
	Newer(region string) bool
	// Changed returns a channel that is closed when the answers of the other methods may have changed.
	Changed() <-chan struct{}
}

// alikeProfiles stands for servers of which nothing is known.
type alikeProfiles struct{}

func (alikeProfiles) StaleIndexes() bool       { return false }
func (alikeProfiles) Newer(string) bool        { return false }
func (alikeProfiles) Changed() <-chan struct{} { return nil }

// Profiles returns what is known of the regions' servers.
func (set *Set) Profiles() Profiles { return cmp.Or[Profiles](set.profiles, alikeProfiles{}) }

// risk records the faults with which a region goes on working, but should not lead. The zero value has none.
type risk struct {
	mu        sync.Mutex    // no other lock is taken while it is held
	on        bool          // this region's server has such a fault
	closed    bool          // its pg_hba.conf would keep the applications out
	differing []string      // the regions whose databases were found to differ from their leader's
	own       string        // this region's name, if it knows by itself that it differs
	next      chan struct{} // closed when one of these fields changes; nil if nobody waits for a change
}

// SetAtRisk sets whether this region campaigns only after the others have had their chance.
func (set *Set) SetAtRisk(on bool) {
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if on != r.on {
		r.on = on
		r.announce()
	}
}

// SetAdmitsNoOthers is SetAtRisk for a server that admits no other machine, while the leader's does.
func (set *Set) SetAdmitsNoOthers(closed bool) {
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if closed != r.closed {
		r.closed = closed
		r.announce()
	}
}

// SetDiffering names the regions whose databases differ from their leader's. They lead only if no other region does,
// because a new leader makes its own values those of the cluster.
func (set *Set) SetDiffering(regions []string) {
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(regions, r.differing) {
		r.differing = regions
		r.announce()
	}
}

// SetOwnDiffers is SetDiffering for a difference that this region knows of without a comparison.
func (set *Set) SetOwnDiffers(differs bool) {
	own := ""
	if differs {
		own = set.cfg.Region
	}
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if own != r.own {
		r.own = own
		r.announce()
	}
}

// announce ends the waits for a change. The caller holds mu.
func (r *risk) announce() {
	if r.next != nil {
		close(r.next)
		r.next = nil
	}
}

func (r *risk) differs(region string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.differing, region) || r.own != "" && r.own == region
}

func (r *risk) is() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.on || r.closed
}

func (r *risk) changed() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = make(chan struct{})
	}
	return r.next
}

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

// awaitsCopies reports whether no region may lead yet, because too few regions have the adopted database. Only a
// region that has that database calls it. The caller does not hold mu.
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
