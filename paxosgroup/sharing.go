package paxosgroup

import "time"

// The groups of a process share its memory, its links, and the queue of each follower's log. So their windows are bounded
// together too: FollowerBytesMax for what is in flight to one follower, and twice WindowBytesMax for what is undecided.
// Each group keeps a small part for itself, so that its commits never wait for the bulk of others. A group that is held
// back has more than that part outstanding, so an answer will wake it.

const (
	// ownWindowShare is the part of WindowBytesMax that a group may use whatever the others do.
	ownWindowShare = 64
	// silenceMax is how long Accepts count without an answer. The follower may have lost the disk of only that group.
	silenceMax = 10 * time.Second
)

// shares reports whether the other groups matter to one that has some bytes outstanding.
func (r *Replica) shares(bytes int) bool {
	return bytes > r.cfg.WindowBytesMax/ownWindowShare && r.cfg.Siblings != nil
}

// sharedWindowFull reports whether a proposal has to wait because of what all groups have undecided.
func (r *Replica) sharedWindowFull(payloadBytes int) bool {
	if !r.shares(r.lead.windowBytes) {
		return false
	}
	undecided := payloadBytes
	for _, sibling := range r.cfg.Siblings() {
		if sibling.stage == proposing {
			undecided += sibling.lead.windowBytes
		}
	}
	return undecided > 2*r.cfg.WindowBytesMax
}

// sharedWindow returns how many bytes of the window to p the other groups leave.
func (r *Replica) sharedWindow(p *peer, bytes int) int {
	if !r.shares(p.flow.bytes) {
		return bytes
	}
	left := r.cfg.FollowerBytesMax
	for _, sibling := range r.cfg.Siblings() {
		if sibling == r || sibling.stage != proposing {
			continue
		}
		if q := sibling.peer(p.id); q != nil && q.flow.waits(r.now) < silenceMax {
			left -= q.flow.bytes
		}
	}
	return min(bytes, left)
}
