// Package flow decides whether what a client sends may go to its server. It is the state machine of a
// gateway's session, without a clock, a goroutine or a connection. The session calls the transitions under
// its lock, and asks MayForward before each piece that it passes on.
//
// What is always true:
//
//   - A transfer, a drained region and a reading of the session's state never interrupt a transaction.
//     Only a frozen transaction that has not written waits, and a session that has lost its server.
//   - Nothing of the client reaches a server that answers a question about the session's state, or one that
//     is lost.
//   - A move, a reading and a recovery exclude each other.
//   - Every reason to wait has a transition that ends it, and nothing waits in a session that has ended.
package flow

// Position is where a session stands in its conversation with the server.
type Position struct {
	Idle    bool // it is between two transactions, and nothing is in flight
	Written bool // its transaction has written
}

// State is that of one session. The zero value belongs to one that has just logged in.
type State struct {
	due       int  // moves that have been asked for and not begun
	holding   bool // a move has begun
	frozen    bool // the region has stopped waiting for open transactions
	parked    bool // a transfer waits for the long transactions of other sessions
	dismissed bool // the region is drained

	reading reading
	server  server

	waiting    bool // the client has sent something that no server has yet,
	cancelling bool // and has cancelled it
	delivering bool
	clearing   bool
	ended      bool
}

// reading is how far the gateway is with reading the session's state ahead of a failover.
type reading int

const (
	notWanted reading = iota
	wanted
	running
)

// server is how far the session is with replacing a server that it has lost.
type server int

const (
	present server = iota
	lost
	resending // the next server gets the request that the lost one had not answered
)

// MayForward reports whether the server may get what the client sends next.
func (s *State) MayForward(at Position) bool {
	switch {
	case s.ended:
		return true // the caller finds that out
	case s.server != present, s.reading == running, s.frozen && !at.Written:
		return false
	}
	return !at.Idle || !s.Moving() && !s.parked && !s.dismissed && s.reading == notWanted
}

// AskMove notes that the region hands over, before it is known whether that concerns the session.
func (s *State) AskMove() { s.due++ }

// BeginMove answers one AskMove. A session that is concerned is held from now on.
func (s *State) BeginMove(concerned bool) { s.due, s.holding = s.due-1, s.holding || concerned }

// Hold keeps the client from beginning another transaction, until Release.
func (s *State) Hold() { s.holding = true }

// Freeze also stops a transaction that has not written. It concerns only a session that moves.
func (s *State) Freeze() { s.frozen = s.frozen || s.Moving() }

// Stay says that the region goes on leading. A session that is held waits for Release all the same.
func (s *State) Stay() { s.frozen, s.parked = false, false }

// Release ends a move, with either server.
func (s *State) Release() { s.holding, s.frozen, s.parked = false, false, false }

// Park keeps the client from beginning another transaction, until Unpark, Stay or Release.
func (s *State) Park() { s.parked = true }

// Unpark ends Park.
func (s *State) Unpark() { s.parked = false }

// Dismiss says whether the region is drained.
func (s *State) Dismiss(is bool) { s.dismissed = is }

// WantReading holds the client at the end of its transaction, so that BeginReading can succeed.
func (s *State) WantReading() { s.reading = max(s.reading, wanted) }

// BeginReading reports whether the gateway may now ask the server for the session's state.
func (s *State) BeginReading(at Position) bool {
	may := s.reading == wanted && at.Idle && !s.Moving() && s.server == present && !s.delivering && !s.clearing && !s.ended
	if may {
		s.reading = running
	}
	return may
}

// EndReading lets the client go on, whether or not a reading has begun.
func (s *State) EndReading() { s.reading = notWanted }

// Lose says that the server is gone. It reports whether the session may wait for another one; it may not
// while the gateway does something else with it.
func (s *State) Lose() bool {
	if s.server == present && !s.Moving() && s.reading != running && !s.clearing && !s.ended {
		s.server = lost
	}
	return s.server == lost
}

// Recover says that the session has another server, which first gets an earlier request if resends is set.
func (s *State) Recover(resends bool) {
	if s.server = present; resends {
		s.server = resending
	}
}

// Resent says that the next server has that request.
func (s *State) Resent() {
	if s.server == resending {
		s.server = present
	}
}

// Wait says whether something that the client has sent has yet to reach a server.
func (s *State) Wait(is bool) { s.waiting = is }

// CancelWaiting notes that the client has cancelled. It reports whether the caller is to pass that on as
// soon as a server has the request, and then to call Cancelled.
func (s *State) CancelWaiting() bool {
	first := s.Waiting() && !s.cancelling && !s.ended
	s.cancelling = s.cancelling || first
	return first
}

// Cancelled ends CancelWaiting.
func (s *State) Cancelled() { s.cancelling = false }

// Deliver says whether a goroutine writes to the client. No other one may meanwhile, so the client gets
// bytes in the order in which the tracker has seen them.
func (s *State) Deliver(is bool) { s.delivering = is }

// Clear says that the client has left, and that the server makes the session ready for another one.
func (s *State) Clear() { s.clearing = true }

// End is final.
func (s *State) End() { s.ended = true }

// Moving reports whether a move has begun or been asked for.
func (s *State) Moving() bool { return s.holding || s.due > 0 }

// Holding reports whether a move has begun.
func (s *State) Holding() bool { return s.holding }

// AtRest reports whether a move may ask the server, or give the session another one.
func (s *State) AtRest(at Position) bool {
	return at.Idle && !s.delivering && s.reading != running && s.server == present
}

// RunsNothing reports whether a request to cancel could only hit something of the gateway's.
func (s *State) RunsNothing(at Position) bool {
	return s.Waiting() || s.clearing || s.server == lost || s.reading == running || s.holding && at.Idle
}

// Frozen reports whether the region has stopped waiting for the session, and has not said since that it stays.
func (s *State) Frozen() bool { return s.frozen }

// Parked reports what Park has said.
func (s *State) Parked() bool { return s.parked }

// Lost reports whether the session waits for another server.
func (s *State) Lost() bool { return s.server == lost }

// Waiting reports whether something that the client has sent has yet to reach a server.
func (s *State) Waiting() bool { return s.waiting || s.server == resending }

// Delivering reports what Deliver has said.
func (s *State) Delivering() bool { return s.delivering }

// Clearing reports what Clear has said.
func (s *State) Clearing() bool { return s.clearing }

// Ended reports what End has said.
func (s *State) Ended() bool { return s.ended }
