package diagnosis

import (
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// LastOfQuorum returns the region whose flush completed the quorum of a commit, with times by the clock of the
// region where it committed. It reports false if too few regions remember their flush, or if a region that does
// not tell its times must have been part of the quorum.
func LastOfQuorum(committedIn string, passages []*diagnosispb.Passage, members paxosgroup.Membership) (wait.LastOfQuorum, bool) {
	accepted, flushed := map[string]time.Time{}, map[string]bool{}
	var chosen time.Time
	for _, m := range momentsOf(committedIn, passages) {
		switch {
		case m.Moment == recent.Chosen.String() && m.Region == committedIn:
			chosen = m.at
		case m.Moment == recent.Accepted.String():
			accepted[m.Region] = m.at
		case m.Moment == recent.Flushed.String():
			flushed[m.Region] = true
			if members.HasPhase2(func(id paxosgroup.ReplicaID) bool { return flushed[members.RegionOf(id)] }) {
				inTime := chosen.IsZero() || !m.at.After(chosen.Add(m.Error))
				return wait.LastOfQuorum{Region: m.Region, Accepted: accepted[m.Region], Flushed: m.at}, inTime
			}
		}
	}
	return wait.LastOfQuorum{}, false
}

// BlameRegion narrows a commit's wait for its quorum down to the network or the disk of one region, if it can.
func BlameRegion(w *diagnosispb.Wait, committedIn string, passages []*diagnosispb.Passage, members paxosgroup.Membership) {
	if w.GetCause() != wait.Quorum.String() {
		return
	}
	last, found := LastOfQuorum(committedIn, passages, members)
	if !found {
		return
	}
	cause, took := wait.Disk, min(int64(last.Flushed.Sub(last.Accepted)), w.GetCauseNs())
	if network := w.GetCauseNs() - took; network > took {
		cause, took = wait.Network, network
	}
	w.Cause, w.Description, w.CauseNs, w.Region = cause.String(), cause.Description(), took, last.Region
}
