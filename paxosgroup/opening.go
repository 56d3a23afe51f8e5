package paxosgroup

// An opening makes the former leader's unchosen commits void, and nothing takes that back. Applying the
// log can fail. So with Config.AppliesFirst the step that can fail comes first: a leader that gives up
// before its opening has cost the former leader nothing.

// unopened is the reason of a leader that gives up before its opening.
const unopened Reason = "its database could not lead before it had applied the log"

// AwaitsOpening reports whether this replica leads, and holds its opening back.
func (r *Replica) AwaitsOpening() bool { return r.role == Leader && !r.lead.opened }

// mayOpen reports whether a leader that has proposed all inherited entries proposes its opening now.
func (r *Replica) mayOpen() bool {
	if !r.cfg.AppliesFirst {
		return true
	}
	if r.lead.transfer != nil || r.chosen+1 < r.lead.next || r.withdraws() {
		return false
	}
	return !r.followsAnother() || r.applied >= r.chosen && (r.cfg.Unsettled == nil || !r.cfg.Unsettled())
}

// followsAnother reports whether the last term is that of another database.
func (r *Replica) followsAnother() bool {
	return !r.judge.Term.IsZero() && r.judge.Incarnation != r.incarnation
}

// withdraws reports whether a leader that holds its opening back would no longer have campaigned.
func (r *Replica) withdraws() bool { return !r.electable || r.abstains() }

func (r *Replica) tickOpening() {
	switch {
	case !r.AwaitsOpening():
	case r.withdraws():
		r.stepDown(unopened)
	default:
		r.pump()
	}
}
