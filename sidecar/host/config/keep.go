package config

import "strings"

// KeepSetting is the setting of PostgreSQL with which a role, a database or a session chooses its Keep.
const KeepSetting = "quorate.keep_session"

// Keep says what becomes of a session at listen.postgres when its leader fails. See decision 0182.
type Keep string

// The choices.
const (
	// KeepSafe lets the session go on, unless it has lost a transaction.
	KeepSafe Keep = "safe"
	// KeepAlways lets it go on then too.
	KeepAlways Keep = "always"
	// KeepOff ends it.
	KeepOff Keep = "off"
)

// ParseKeep reads a value of KeepSetting. One that is not valid counts as KeepOff.
func ParseKeep(value string) (_ Keep, valid bool) {
	switch keep := Keep(strings.ToLower(value)); keep {
	case KeepSafe, KeepAlways, KeepOff:
		return keep, true
	}
	return KeepOff, false
}

// parseKeepSessions reads gateway.keep_sessions, which earlier releases had as true or false.
func parseKeepSessions(value string) (_ Keep, valid bool) {
	switch strings.ToLower(value) {
	case "true":
		return KeepAlways, true
	case "false":
		return KeepOff, true
	}
	return ParseKeep(value)
}

// KeepSessionsByDefault sets the default of gateway.keep_sessions, which is KeepOff until then.
func (d *Directory) KeepSessionsByDefault(keep Keep) { d.file.keepsByDefault.Store(&keep) }

// KeepsSessions returns the choice of the sessions that make none: what the file says, or else the
// cluster's default. That is known once the region is a member.
func (c *Config) KeepsSessions() Keep {
	if given := c.Gateway.KeepSessions; given != "" {
		return given
	}
	if c.keepsByDefault != nil {
		if keep := c.keepsByDefault.Load(); keep != nil {
			return *keep
		}
	}
	return KeepOff
}

// FailoverError is the kind of error that ends a session which has lost its transaction with the leader. The empty
// value stands for the cluster's default. See decision 0182.
type FailoverError string

// The kinds.
const (
	// FailoverConnection is an error of class 08.
	FailoverConnection FailoverError = "connection"
	// FailoverSerialization is 40001.
	FailoverSerialization FailoverError = "serialization"
)
