package prover

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/checks/links"
	"quorate/sidecar/status/liveness"
)

// outpacedSymptom stands for that of liveness.Confirmation if the links are the cause.
const outpacedSymptom = "its links to the other regions have carried only a trickle, and another region's are far better"

// contest is the last comparison of this leader's links with those of the others.
type contest struct {
	at     time.Time
	faster []string // regions
}

// backlog returns whether this region's commits wait for its links, and in which group.
func (p *Prover) backlog() (links.Backlog, paxosgroup.Status) {
	// On a link that loses most packets, heartbeats alone can wait in a socket. They are no progress.
	awaited := func(follower paxosgroup.PeerStatus) bool { return follower.InFlight > 0 }
	for _, s := range p.cfg.Shards.AllUnlocked() {
		if st := s.Group().Status(); st.Role == paxosgroup.Leader && slices.ContainsFunc(st.Peers, awaited) {
			return links.BacklogOf(st, s.Peers().Clients().Link), st // all groups share the links
		}
	}
	return links.Backlog{}, paxosgroup.Status{}
}

// observeLinks turns a leader's backlog into evidence, and asks for a contest if one is due.
func (p *Prover) observeLinks(now time.Time) {
	b, _ := p.backlog()
	if b.Moves {
		p.Note(liveness.Confirmation, liveness.Advanced)
	}
	p.mu.Lock()
	last := p.contest
	p.mu.Unlock()
	switch age := now.Sub(last.at); {
	case age < p.limits.Late && len(last.faster) > 0:
		p.Note(liveness.Confirmation, liveness.Failed)
	case age >= p.limits.Overdue && b.Trickles():
		wake(p.compare)
	}
}

// compareLinks holds a contest.
func (p *Prover) compareLinks(ctx context.Context) {
	p.mu.Lock()
	recent := time.Since(p.contest.at) < p.limits.Overdue
	p.mu.Unlock()
	b, st := p.backlog()
	if recent || !b.Trickles() {
		return
	}
	faster := links.Outpacing(ctx, p.cfg.Shards.Main().Peers().Clients(), st, b.Rate)
	if after, _ := p.backlog(); after.Rate == 0 || after.Rate > 2*b.Rate { // all links may have recovered meanwhile
		faster = nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.contest = contest{time.Now(), faster}
}

// outpaced reports whether a contest is why the proof Confirmation is overdue. The caller holds mu.
func (p *Prover) outpaced() bool {
	return len(p.contest.faster) > 0 && time.Since(p.contest.at) < p.limits.Overdue
}

// symptom says which proof the region lacks, and for how long. The caller holds mu.
func (p *Prover) symptom(proof liveness.Proof) string {
	if proof == liveness.Confirmation && p.outpaced() {
		return outpacedSymptom
	}
	return symptoms[proof] + " for " + p.monitor.Age(proof).Round(time.Second).String()
}

// slower reports whether a contest has found other regions to be better successors than this one. The caller holds mu.
func (p *Prover) slower(region string) bool {
	return p.outpaced() && !slices.Contains(p.contest.faster, region)
}

// serverStalled reports whether a proof is overdue for another reason than the links.
func (p *Prover) serverStalled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.monitor.State().Stalled() && !p.outpaced()
}
