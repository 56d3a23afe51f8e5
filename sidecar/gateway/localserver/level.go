package localserver

import (
	"bytes"
	"cmp"
	"maps"

	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
)

// If a client's start-up packet has no level of reading, its gateway gives routing.ReadSetting an empty value. The server's
// region puts the default of the role or the database in its place, and names that in the greeting.

const levelMarker = routing.ReadSetting + "\x00"

// leveled returns the parameters for the server, and the message for the greeting.
func (a *localAttempt) leveled(parameters map[string]string) (with map[string]string, told []byte) {
	if asked, named := parameters[routing.ReadSetting]; !named || asked != "" {
		return parameters, nil
	}
	level := ""
	if a.target.replicated {
		level = a.password.Read
	}
	with = maps.Clone(parameters)
	with[routing.ReadSetting] = cmp.Or(level, routing.LocalLevel)
	return with, pgwire.Frame(pgwire.ParameterStatus, []byte(levelMarker+level+"\x00"))
}

// LevelIn reads that message; empty: neither the role nor the database has a default.
func LevelIn(greeting []byte) (level string) {
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		if value, found := bytes.CutPrefix(body, []byte(levelMarker)); found && kind == pgwire.ParameterStatus {
			level = string(bytes.TrimSuffix(value, []byte{0}))
		}
		return false
	})
	return level
}
