package gateway

import (
	"cmp"
	"errors"
	"slices"

	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
)

// A session whose state no other server can be given ends with its server. If a request is open, it first waits
// for the log's verdict, so that its client learns the outcome.

// unkeptError says why the state of a session has ended it.
type unkeptError struct {
	reason   string
	replaced bool // another region is known to lead
}

func (e *unkeptError) Error() string { return e.reason }

func changedUnseen(changer string) string { return changer + " may have changed it unseen" }

// stateObstacle says why no other server can be given the session's state; empty: it can, unless a routine has
// changed it. The caller holds session.mu.
func (k *keeping) stateObstacle() string {
	switch {
	case k.session.track.Unread():
		return "it had changed its state a moment before, in a way that cannot be repeated"
	case k.immovable != nil:
		return k.immovable.Error()
	case k.state.Listens():
		return "it listens"
	}
	return ""
}

// awaitsVerdict reports whether a session with such an obstacle waits for the verdict. One that may hold a lock does
// not, because others can get the lock as soon as another region leads. The caller holds session.mu.
func (k *keeping) awaitsVerdict() bool {
	t := k.session.track
	return t.Due() && !slices.ContainsFunc(sessionLocks, t.Usage().Calls.Has)
}

// admitState returns why the session ends although the next leader would take it. survey is of that leader.
func (r *recovery) admitState(next *routing.Backend, survey *state.Survey) error {
	s := r.session
	answer, loses, err := r.endForState(survey)
	_ = s.tell(answer) // it is true whatever becomes of the session
	if loses {
		r.recallChoice(next)
		s.mu.Lock()
		defer s.mu.Unlock()
		r.why = r.endsWithTransaction(err)
	}
	return err
}

// endForState is admitState. It returns the rest of a successful answer for the client, or that the client has lost its
// transaction.
func (r *recovery) endForState(survey *state.Survey) (answer []byte, loses bool, err error) {
	s := r.session
	last := s.database.routines.Load() // before formerChanger, which is set before this changes
	s.mu.Lock()
	defer s.mu.Unlock()
	calls := &s.track.Usage().Calls
	former := cmp.Or(r.formerChanger, r.greeted.ChangersBefore(survey).Changer(calls))
	if last != nil {
		former = cmp.Or(former, last.ChangersBefore(survey).Changer(calls))
	}
	// To send the request again would repeat that write, and so would a client that is told of a failure.
	writer := survey.ForeignWriter(calls)
	if s.track.Usage().RunsProgram {
		writer = "a program of COPY"
	}
	if writer != "" && r.plan.Attempted {
		return nil, false, &unkeptError{reason: writer + " may have changed another server, which commits by itself", replaced: true}
	}
	reason := r.stateObstacle()
	if changer := cmp.Or(survey.Changer(calls), former); changer != "" {
		reason = changedUnseen(changer)
	}
	if reason == "" {
		return nil, false, nil
	}
	if r.concluded != nil { // with an earlier server
		return nil, false, errors.New(reason)
	}
	trusted := former == "" && !survey.Weakens(calls) // else the log may have a transaction without the tag
	switch action := r.plan.Action; {
	case action == tracker.Succeed && !r.plan.Unconfirmed, action == tracker.Deliver:
		answer = s.track.Conclude(r.plan)
	case action == tracker.Continue && r.plan.Doomed, action != tracker.Continue && trusted:
		s.track.Conclude(r.plan)
		return nil, true, errors.New(reason)
	}
	return answer, false, &unkeptError{reason: reason, replaced: true}
}
