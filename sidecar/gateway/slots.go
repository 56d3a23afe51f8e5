package gateway

import "strings"

// replicates reports whether a start-up packet asks for the replication protocol. PostgreSQL takes
// every unambiguous beginning of its words for false.
func replicates(parameters map[string]string) bool {
	value, asked := parameters["replication"]
	value = strings.ToLower(value)
	off := value != "" && (strings.HasPrefix("false", value) || strings.HasPrefix("no", value)) || value == "of" || value == "off" || value == "0"
	return asked && !off
}

// slotStays refuses to make a slot on the leader's server, whichever that is. One that is there
// can be read: its client hears of its absence after a change of leader, and may not make
// another one that skips what lies between.
func slotStays() *refusal {
	r := refuse(codeNotSupported, "a replication slot cannot follow the leader: it belongs to one region's server")
	r.hint = "Connect to listen.postgres_read of a region. It sends all changes, whichever region leads."
	return r
}
