package config

import (
	"cmp"
	"strings"
)

// KeepSetting is the setting of PostgreSQL with which a role, a database or a session chooses its Keep.
const KeepSetting = "quorate.keep_session"

// Keep says what becomes of a session at listen.postgres when its leader fails.
// See docs/decisions/gateway.md#sessions-outlast-the-leader.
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

// KeepsSessions returns the choice of the sessions that make none.
func (c *Config) KeepsSessions() Keep { return cmp.Or(c.Gateway.KeepSessions, KeepSafe) }

// FailoverError is the kind of error that ends a session which has lost its transaction with the leader.
// See docs/decisions/gateway.md#sessions-outlast-the-leader.
type FailoverError string

// FailoverConnection, an error of class 08, is the only kind.
const FailoverConnection FailoverError = "connection"
