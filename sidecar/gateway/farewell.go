package gateway

import (
	"fmt"

	"quorate/sidecar/gateway/tracker"
)

// farewell tells the client why its session ends, where the server did not. broken says that the
// server may have said more than arrived here.
func (s *session) farewell(broken bool) {
	s.mu.Lock()
	why, t, b, leader := s.why, s.track, s.backend, s.leader
	var outcome tracker.Plan
	if s.keeping != nil && t.Due() {
		outcome = s.keeping.outcome
	}
	settled := outcome.Committed || outcome.Absent
	var withheld []byte
	if !settled {
		withheld = t.Withheld()
	}
	silent := t.Gone() || t.MidMessage() || t.ToldError()
	id := t.InDoubt()
	if silent || why != nil || t.Terminated() || !t.Due() || id != "" || s.inquire == nil {
		broken = false
	}
	switch {
	case why != nil:
	case t.Terminated():
		why = struckDown(b.region)
	default:
		why = lostServer(b.region)
	}
	heard := t.LastTransaction()
	s.mu.Unlock()
	s.hurry()
	if s.tell(withheld) != nil || silent {
		return
	}
	if broken && !settled {
		if last := s.inquire(leader, b); last != heard {
			id = last
		}
	}
	if settled {
		why = why.settled(id, outcome.Committed)
	} else if id != "" {
		why = why.inDoubt(id)
	}
	s.hurry()
	_ = s.tell(why.encode()) // the client may be gone
}

const mayHaveCommitted = "A statement that had no answer yet may have been committed."

// ending is a refusal in the middle of a session.
func ending(code, format string, args ...any) *refusal {
	r := refuse(code, format, args...)
	r.detail = mayHaveCommitted
	return r
}

func lostServer(region string) *refusal {
	r := ending(codeConnectionFailure, "terminating connection because the server of region %s cannot be reached any more", region)
	r.hint = "Connect again, and repeat the transaction. If that is not safe, look for its rows first."
	return r
}

// cancelledCommit keeps the client from taking a commit for acknowledged that no majority of the
// regions may have.
func cancelledCommit() *refusal {
	return ending(codeConnectionFailure, "terminating connection because its wait in COMMIT was cancelled")
}

func unconfirmed(region string) *refusal {
	return ending(codeConnectionFailure, "terminating connection because region %s cannot tell whether a majority of the regions has a commit", region)
}

// struckDown is what the server says itself, unless the session waits in a COMMIT.
func struckDown(region string) *refusal {
	r := ending(codeAdminShutdown, "terminating connection due to administrator command")
	r.hint = "Region " + region + " ends sessions that call nextval for a sequence of a shard led elsewhere, and all sessions when it stops leading."
	return r
}

func leaderMoved(from leadership) *refusal {
	what := ""
	if from.shard != mainShard {
		what = " shard " + from.shard
	}
	r := ending(codeAdminShutdown, "terminating connection because region %s does not lead%s any more", from.region, what)
	r.hint = "Connect again: the new session reaches the region that leads."
	return r
}

func typesMoved(to string) *refusal {
	r := ending(codeAdminShutdown, "terminating connection because types have other numbers in region %s, which leads now", to)
	r.hint = "Connect again: the driver may be looking up a type of an earlier result."
	return r
}

// notMoved ends a session that could not follow its leader.
func notMoved(from leadership, reason error) *refusal {
	why := leaderMoved(from)
	why.detail = fmt.Sprintf("The session could not continue there: %v.", reason)
	return why
}

// lostTransaction ends a session whose client goes on with a lost transaction in a way that cannot just fail.
func lostTransaction() *refusal {
	r := refuse(codeAdminShutdown, "terminating connection because its transaction was lost when the leader changed")
	r.detail, r.hint = "The transaction was not committed, and the last request was not run.", "Connect again, and repeat the transaction."
	return r
}
