package wait

import "time"

// Part is a stretch of a wait that has one cause.
type Part struct {
	Stage    Stage
	From, To time.Time
	Cause    Cause
	Region   string      // the slow one of Network, Disk, Gateway and RemoteApply, or the new leader of Election; empty if it is not known
	Behind   Transaction // that of EarlierCommit, or the running one that kept the Decoder busy; its Xid is zero if it is not known
}

// Took returns the length of the part.
func (p *Part) Took() time.Duration { return p.To.Sub(p.From) }

// Parts are consecutive parts of one wait.
type Parts []Part

// Took returns how long the commit waited for a cause.
func (parts Parts) Took(cause Cause) (took time.Duration) {
	for i := range parts {
		if parts[i].Cause == cause {
			took += parts[i].Took()
		}
	}
	return took
}

// name gives a region to the parts of a cause.
func (parts Parts) name(cause Cause, region string) {
	for i := range parts {
		if parts[i].Cause == cause {
			parts[i].Region = region
		}
	}
}

// Main returns the longest part of the cause that took most of the time. There must be a part.
func (parts Parts) Main() *Part {
	var took [causes]time.Duration
	for i := range parts {
		took[parts[i].Cause] += parts[i].Took()
	}
	main := &parts[0]
	for i := range parts {
		p := &parts[i]
		if took[p.Cause] > took[main.Cause] || p.Cause == main.Cause && p.Took() > main.Took() {
			main = p
		}
	}
	return main
}

// LastOfQuorum is the region whose flush completed a commit's quorum. The times are by the leader's clock.
type LastOfQuorum struct {
	Region            string
	Accepted, Flushed time.Time
}

// Blame returns the parts with the wait for the quorum divided between a region's network and its disk.
func (parts Parts) Blame(last LastOfQuorum) Parts {
	var d divider
	for _, p := range parts {
		if p.Cause != Quorum || p.Took() == 0 {
			d.parts = append(d.parts, p)
			continue
		}
		first := len(d.parts)
		d.at = p.From
		d.begin(p.Stage, p.To)
		d.add(last.Accepted, Network, nil)
		d.add(last.Flushed, Disk, nil)
		d.finish(Network)
		for i := first; i < len(d.parts); i++ {
			d.parts[i].Region = last.Region
		}
	}
	return d.parts
}

// Failover is a commit whose leader was lost, as the gateway saw it that has told the client of its success.
type Failover struct {
	Shard     string
	Xid       uint64
	NewLeader string

	Lost     time.Time // the gateway gave the session's server up
	Decided  time.Time // another region led, and the log showed the commit
	Answered time.Time // the client had its answer, and a session with the new leader
}

// Parts returns the parts of the wait. The time of the commit is by the lost region's clock, so it counts only if it is
// not after the loss.
func (f Failover) Parts(committed time.Time) Parts {
	d := divider{at: earliest(committed, f.Lost).Round(0)}
	d.begin(Electing, f.Decided)
	d.finish(Election)
	d.begin(Resuming, f.Answered)
	d.finish(Election)
	d.parts.name(Election, f.NewLeader)
	return d.parts
}
