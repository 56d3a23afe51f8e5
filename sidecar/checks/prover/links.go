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

// contest compares this leader's links with those of the others.
type contest struct {
	spell links.Spell
	// The last contest that this leader has lost.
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
	if winners := p.contest.spell.Observe(now, b, p.limits.Overdue); len(winners) > 0 {
		p.contest.at, p.contest.faster = now, winners
	}
	due, lost := p.contest.spell.Due(now, p.limits.Overdue), now.Sub(p.contest.at) < p.limits.Late
	p.mu.Unlock()
	switch {
	case lost:
		p.Note(liveness.Confirmation, liveness.Failed)
	case due != links.NoRound:
		wake(p.compare)
	}
}

// compareLinks holds the round of a contest that is due.
func (p *Prover) compareLinks(ctx context.Context) {
	began := time.Now()
	p.mu.Lock()
	round := p.contest.spell.Due(began, p.limits.Overdue)
	p.mu.Unlock()
	b, st := p.backlog()
	if round == links.NoRound || !b.Trickles() {
		return
	}
	faster := links.Outpacing(ctx, p.cfg.Shards.Main().Peers().Clients(), st, b.Rate, round)
	p.cfg.Logger.Info("commits wait for slow links: compared them with those of the other regions",
		"bytes_per_second", int(b.Rate), "faster_regions", faster, "final", round == links.Final)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.contest.spell.Ended(round, began, time.Now(), faster, p.limits.Overdue)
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
