package state

import (
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
)

// State is what a session has beside its data, as the server tells it between two transactions.
type State struct {
	Reported []byte            // what the server had to tell the client meanwhile
	Place    routing.Place     // as it is by now
	Deferred map[string][]byte // see tracker.Defer

	settings []sqltext.Setting // in the order in which they are made
	timeout  sqltext.Setting   // of the client's statements, which is made last
	unset    []string          // custom settings that the session does not have
	defaults *string           // see roleDefaults; nil: the caller compares them
	channels []string

	prepared []prepared
	followed []tracker.Statement // those that the tracker knows; see After
	unnamed  []byte              // see tracker.Unnamed

	types    string // digest of the types that the database defines
	learned  string // those that the client has looked up, with their numbers
	numbers  string // the latter alone
	takes    string // the types of the prepared statements' parameters, see parameterTypes
	declared string // those of them that the database defines, see declaredTypes

	routines *sqltext.Calls // the names of all routines, if the question has asked for them
}

const timeoutSetting = "statement_timeout"

type prepared struct {
	name, statement string
	sql             bool // by PREPARE; otherwise by a message
	types           []uint32
}

// Immovable says why a session cannot go on with another server.
type Immovable struct {
	Reason string
	cause  error
}

// Error implements error.
func (e *Immovable) Error() string { return e.Reason }

// Unwrap returns the server's error, if that is the reason.
func (e *Immovable) Unwrap() error { return e.cause }

// Listens reports whether the session has channels.
func (s *State) Listens() bool { return len(s.channels) > 0 }

// CustomNames lists the custom settings that the session has.
func (s *State) CustomNames() []string {
	names := make([]string, len(s.settings))
	for i, setting := range s.settings {
		names[i] = setting.Name
	}
	return CustomNames(names)
}

// CustomNames returns those of custom settings that move with a session, sorted and each once.
func CustomNames(lists ...[]string) []string {
	names := slices.DeleteFunc(slices.Concat(lists...), func(name string) bool { return !tracker.Moves(name) })
	slices.Sort(names)
	return slices.Compact(names)
}
