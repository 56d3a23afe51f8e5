package paxosgroup

import (
	"slices"
	"time"
)

// Two messages can be large and have a deadline: a promise carries every entry that its sender has accepted, and the answer
// to a fetch carries at least one entry. If a leader dies during an upload, a promise of a megabyte takes eight seconds
// at 1 Mbit/s. A candidate that gave up after one second would ask for another copy, and so would its successor,
// without end. So these deadlines move while bytes arrive from the replica that is awaited: see Config.Receiving.
//
// The other voters must not campaign meanwhile. The candidate tells them with a pre-vote for the ballot that they have
// already promised. They refuse it as always, and begin their wait again. If the candidate dies, or no more bytes
// arrive, these pre-votes stop, and the next election starts as soon as it would have otherwise.

// The bytes that arrive may be those of another group, so these waits have bounds too.
const (
	prolongedCandidacyMax = 5 * time.Minute
	prolongedFetchMax     = time.Minute
)

func (r *Replica) receiving(from ReplicaID) bool {
	return r.cfg.Receiving != nil && r.cfg.Receiving(from)
}

// lookInterval is the time between two looks at a transfer. Voters wait three times as long for the candidate's next word.
func (r *Replica) lookInterval() time.Duration { return r.patience() / 3 }

// prolongCandidacy gives phase 1 more time while a promise is arriving, or a part of the chosen prefix that it needs.
func (r *Replica) prolongCandidacy() {
	c := &r.candidacy
	if c.looksAt == 0 || r.now < c.looksAt {
		return
	}
	c.looksAt = r.now.Add(r.lookInterval())
	arrives := func(p *peer) bool {
		answered := slices.Contains(r.lead.promised, p.id) || slices.Contains(c.refused, p.id)
		return (!answered || r.chosen < r.lead.promisedChosen) && r.receiving(p.id)
	}
	if r.now.Sub(c.startedAt) >= prolongedCandidacyMax || !slices.ContainsFunc(r.peers, arrives) {
		return
	}
	c.until = max(c.until, r.now.Add(r.patience()))
	r.hush(r.cfg.ID, r.now, r.patience())
	r.sendPreVotes()
}

// isProlonging reports whether a pre-vote comes from the candidate that this replica waits for. The first ballot has no
// entries to wait for, and tickProbe uses its counter.
func (r *Replica) isProlonging(m Message) bool {
	return m.Ballot == r.promised && m.Ballot.Replica == m.From && m.Ballot.Counter > 1 && r.leader.IsZero()
}

// prolongFetch gives an overdue fetch more time if its answer is arriving, and reports whether it has.
func (r *Replica) prolongFetch() bool {
	f := &r.fetch
	if f.asked == 0 || r.now.Sub(f.askedAt) >= prolongedFetchMax || !r.receiving(f.asked) {
		return false
	}
	f.until = r.now.Add(r.lookInterval())
	return true
}
