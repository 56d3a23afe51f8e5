package tracker

// Limits says which of the usual assumptions do not hold for the session's server, because it has failed a probe.
type Limits struct {
	// Roles says that commands on roles cannot be replicated from there: see RolesRefused.
	Roles bool
	// CancelWarning says that the warning about a cancelled wait cannot be told from other warnings.
	CancelWarning bool
	// Moves says that the session's custom settings cannot be found, so that it must not move.
	Moves bool
}

// SetLimits takes what is known of the server that the session is with from now on.
func (t *Tracker) SetLimits(limits Limits) { t.limits = limits }

// Limits returns what SetLimits was given.
func (t *Tracker) Limits() Limits { return t.limits }
