package tracker

// Lost says which of the usual assumptions do not hold for the session's server.
type Lost struct {
	// Roles says that commands on roles cannot be replicated from there: see Refused.
	Roles bool
	// CancelWarning says that the warning about a cancelled wait cannot be told from other warnings.
	CancelWarning bool
	// Moves says that the session's custom settings cannot be found, so that it must not move.
	Moves bool
}

// SetLost takes what is known of the server that the session is with from now on.
func (t *Tracker) SetLost(lost Lost) { t.lost = lost }

// Lost returns what SetLost was given.
func (t *Tracker) Lost() Lost { return t.lost }

// Refused reports whether the client has sent a statement that the server must not get.
func (t *Tracker) Refused() bool { return t.refused }
