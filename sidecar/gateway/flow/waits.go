package flow

// stopped reports whether the server gets nothing, not even within a transaction.
func (s *State) stopped(at Position) bool {
	return s.server != present || s.reading == running || s.frozen && !at.Written
}

// open reports whether the server may get more of the client's conversation.
func (s *State) open(at Position) bool {
	between := s.Moving() || s.parked || s.dismissed || s.reading != notWanted
	return !s.stopped(at) && (!at.Idle || !between)
}

// The queries for which goroutines of a session wait. Except for the first two, each is true once the session
// has ended.

// MayHear reports whether the tracker may see more of what the server sends.
func (s *State) MayHear() bool { return !s.delivering }

// MayTell reports whether the gateway can say something of its own to the client now, or never will.
func (s *State) MayTell(at Position) bool { return !s.delivering && (!at.MidMessage || s.ended) }

// LevelIsSettled reports whether no request that may change the level of reading still runs, as far as waiting helps. It does not help
// while the server has a part of a request: the goroutine that waits is the one that forwards the rest.
func (s *State) LevelIsSettled(at Position) bool {
	return s.ended || at.Partial || !at.Answering && !s.delivering && (at.Failed || at.Due || at.Quiet)
}

// MayUseTurn reports whether the gateway can use a turn for notifications, if it has one.
func (s *State) MayUseTurn(at Position) bool { return s.ended || !at.Asking && !s.delivering }

// MayCatchUp reports whether the server may be told of the requests that were withdrawn.
func (s *State) MayCatchUp(at Position) bool {
	return s.ended || s.request != withdrawing && at.Quiet && !at.Asking && !at.Detached && s.open(at)
}

// FateIsKnown reports whether it is decided what follows a server that has stopped talking. A move or a question
// that still runs may replace it.
func (s *State) FateIsKnown(at Position, replaced bool) bool {
	return s.ended || replaced || !at.Asking && !at.Detached
}

// HasOutlasted reports whether a session whose server takes nothing more has stopped waiting for another one.
func (s *State) HasOutlasted(replaced bool) bool { return s.ended || replaced }

// The queries that decide at once.

// AtRest reports whether a move may ask the server, or give the session another one.
func (s *State) AtRest(at Position) bool {
	return at.Idle && !at.Asking && !s.delivering && s.reading != running && s.server == present
}

// MayAsk reports whether the gateway may still ask the server on behalf of a request that Admit has forwarded. If it
// may not, Admit no longer forwards the request.
func (s *State) MayAsk(at Position) bool { return !s.ended && s.open(at) }

// MayMove reports whether the session takes part in a transfer.
func (s *State) MayMove() bool { return !s.ended && s.server != lost }

// MayTakeTurn reports whether a turn for notifications may begin.
func (s *State) MayTakeTurn() bool { return !s.holding }

// MayDismiss reports whether a drained region can end the session without the client losing anything.
func (s *State) MayDismiss(at Position) bool { return at.Idle && !s.delivering && !at.Asking }

// RunsNothing reports whether a request to cancel could only hit something of the gateway's.
func (s *State) RunsNothing(at Position) bool {
	return s.request != none && !at.Due || at.Behind || s.clearing || s.server == lost || s.reading == running || s.holding && at.Idle
}

// OwesFailure reports whether a cancelled request has not failed yet, although no earlier request lacks its answer.
func (s *State) OwesFailure(at Position) bool {
	return s.request == cancelled && !at.Due && !s.unanswered
}

// MayForget reports whether a session whose client has left can end at once. A server finishes the whole requests that it has.
func (s *State) MayForget(at Position) bool { return !at.Answering || s.server == lost }

// Moving reports whether a move has begun or been asked for.
func (s *State) Moving() bool { return s.holding || s.due > 0 }

// Holding reports whether a move has begun.
func (s *State) Holding() bool { return s.holding }

// Frozen reports whether the region has stopped waiting for the session, and has not said since that it stays.
func (s *State) Frozen() bool { return s.frozen }

// Parked reports what Park has said.
func (s *State) Parked() bool { return s.parked }

// Lost reports whether the session waits for another server.
func (s *State) Lost() bool { return s.server == lost }

// Unanswered reports whether the server was lost with a request, and the recovery has not ended.
func (s *State) Unanswered() bool { return s.unanswered }

// Waiting reports whether the client has sent something that no server has, and has not given it up.
func (s *State) Waiting() bool { return s.request == waiting }

// Clearing reports what Clear has said.
func (s *State) Clearing() bool { return s.clearing }

// Ended reports what End has said.
func (s *State) Ended() bool { return s.ended }
