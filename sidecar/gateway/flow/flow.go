// Package flow is the state machine of a gateway's session, without a clock, a goroutine or a connection. The
// session calls the transitions (flow.go) under its lock. One that is not allowed changes nothing, and returns
// false. Each wait of the session asks a query (waits.go), or tries a transition, again after every change.
//
// What is always true:
//
//   - A transfer, a drained region and a reading of the session's state never interrupt a transaction.
//     Only a frozen transaction that has not written waits, and a session that has lost its server.
//   - Nothing of the client reaches a server that answers a question about the session's state, or one that
//     is lost.
//   - A move, a reading and a recovery exclude each other.
//   - A request that is cancelled before a server has any of it is never forwarded. It fails as soon as the
//     client has the answers to all earlier ones, whatever else the session waits for.
//   - A request that is cancelled while the server waits for its rest ends the session, and that rest is never forwarded.
//   - The rest of a request never waits for an answer that the server can give only when it has that rest.
//   - One goroutine at a time writes to the client.
//   - Every reason to wait has a transition that ends it. In a session that has ended nothing begins, and nothing
//     waits but for that goroutine.
package flow

// Position is where a session stands in its conversation with the server.
type Position struct {
	Idle    bool // it is between two transactions, and nothing is in flight
	Quiet   bool // nothing is in flight, in either direction
	Written bool // its transaction has written
	Failed  bool // its transaction has failed

	Due        bool // the server owes an answer, or waits for a Sync
	Answering  bool // it will give all answers without hearing more of the client
	Partial    bool // it has a part of a request, and waits for the rest
	MidMessage bool // the client has a part of a message

	Asking   bool // the server's answers go to a question of the gateway
	Detached bool // the client will go on with another server, or with none
	Behind   bool // the client has seen a request fail of which the server does not know yet
	// Interposed says that the gateway has an exchange with the server before the client's next bytes.
	Interposed bool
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
	request request

	unanswered bool // the server was lost with a request, which the recovery answers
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

// request is what has become of the bytes that the client has sent and that no server has.
type request int

const (
	none request = iota
	waiting
	cancelled
	withdrawing // the gateway answers them
)

// AskMove notes that the region hands over, before it is known whether that concerns the session.
func (s *State) AskMove() bool {
	if !s.MayMove() {
		return false
	}
	s.due++
	return true
}

// BeginMove answers one AskMove. A session that is concerned is held from now on.
func (s *State) BeginMove(concerned bool) bool {
	if s.due == 0 {
		return false
	}
	s.due--
	return !concerned || s.Hold()
}

// Hold keeps the client from beginning another transaction, until Release.
func (s *State) Hold() bool {
	if !s.MayMove() {
		return false
	}
	s.holding = true
	return true
}

// Freeze also stops a transaction that has not written. It concerns only a session that moves.
func (s *State) Freeze() bool {
	if !s.Moving() {
		return false
	}
	s.frozen = true
	return true
}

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

// BeginReading lets the gateway ask the server for the session's state.
func (s *State) BeginReading(at Position) bool {
	if s.reading != wanted || !s.AtRest(at) || at.Detached || s.Moving() || s.clearing || s.ended {
		return false
	}
	s.reading = running
	return true
}

// EndReading lets the client go on, whether or not a reading has begun.
func (s *State) EndReading() { s.reading = notWanted }

// Lose has a session whose server is gone wait for another one, unless it does so already. It may not while the
// gateway does something else with that server.
func (s *State) Lose(at Position) bool {
	if s.server == lost {
		return true
	}
	if s.server != present || s.Moving() || s.reading == running || s.clearing || s.ended {
		return false
	}
	s.server, s.unanswered = lost, at.Due
	return true
}

// Recover gives a session that is lost another server, which first gets an earlier request if resends is set.
func (s *State) Recover(resends bool) bool {
	if s.server != lost {
		return false
	}
	s.server, s.unanswered = present, false
	if resends {
		s.server = resending
	}
	return true
}

// Resent says that the next server has that request.
func (s *State) Resent() bool {
	if s.server != resending {
		return false
	}
	s.server = present
	return true
}

// Arrive notes that the client has sent something that no server has yet.
func (s *State) Arrive() bool {
	if s.request != none || s.ended {
		return false
	}
	s.request = waiting
	return true
}

// Cancel notes that the client has given that up.
func (s *State) Cancel() bool {
	if s.request != waiting && s.request != cancelled || s.ended {
		return false
	}
	s.request = cancelled
	return true
}

// Verdict is what becomes of bytes that the client has sent.
type Verdict int

// The verdicts.
const (
	// Wait: ask again after the next change.
	Wait Verdict = iota
	// Forward: the server may get them.
	Forward
	// Withdraw: the gateway fails the requests in them.
	Withdraw
	// Abort: end the session. They finish a cancelled request, of which a server that cannot be told has a part.
	Abort
	// Drop: the session has ended.
	Drop
)

// Admit decides about what the client has sent. After any verdict but Wait the caller may call Done.
func (s *State) Admit(at Position) Verdict {
	switch {
	case s.ended:
		return Drop
	case s.request != cancelled:
	case at.Partial && s.server == present && (s.stopped(at) || !at.Interposed): // a server that waits for the rest ignores a cancel
		return Abort
	case at.Partial && s.server == present: // the server still works on the first part, and has the cancel
		s.request = waiting
	case at.Due || s.unanswered || at.Interposed && !at.Quiet:
		return Wait
	default:
		s.request = withdrawing
		return Withdraw
	}
	if at.Behind || at.Interposed || !s.open(at) {
		return Wait
	}
	return Forward
}

// Done says that the gateway has nothing of the client any more.
func (s *State) Done() { s.request = none }

// BeginDelivery lets the caller write to the client, until EndDelivery. No other goroutine may meanwhile, so the
// client gets bytes in the order in which the tracker has seen them.
func (s *State) BeginDelivery() bool {
	if s.delivering {
		return false
	}
	s.delivering = true
	return true
}

// EndDelivery ends BeginDelivery.
func (s *State) EndDelivery() { s.delivering = false }

// Clear has the server of a client that has left make the session ready for another one.
func (s *State) Clear(at Position) bool {
	if !at.Quiet || at.Asking || s.holding || s.server != present || s.ended {
		return false
	}
	s.clearing = true
	return true
}

// End is final.
func (s *State) End() { s.ended = true }
