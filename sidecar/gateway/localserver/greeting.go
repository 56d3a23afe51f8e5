package localserver

import (
	"bytes"

	"quorate/replication/internals"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

// The gateway that follows a session may be another region's. It learns what the server's region knows from
// parameters in the session's greeting. Their names begin with "quorate.", by which routing.Backend.ClientGreeting
// keeps them from the client.

// WrappedMarker is in the greeting of a session with the replicated database. A witness's gateway does not
// know that database's name.
var WrappedMarker = pgwire.Frame(pgwire.ParameterStatus, []byte("quorate.wrapped\x00on\x00"))

// ReadOnlySession begins the warning of a leader that has made a session read-only because its database is not replicated.
const ReadOnlySession = "this session is read-only: "

const lostPrefix = "quorate.lost_"

func lostMarker(feature internals.Feature) []byte {
	return pgwire.Frame(pgwire.ParameterStatus, []byte(lostPrefix+string(feature)+"\x00on\x00"))
}

// lostMarkers returns the messages that name those of the lost features which concern a gateway.
func lostMarkers(report internals.Report) (markers []byte) {
	for _, feature := range []internals.Feature{internals.Roles, internals.CancelWarnings, internals.SessionMoves} {
		if _, lost := report.Lost(feature); lost {
			markers = append(markers, lostMarker(feature)...)
		}
	}
	return markers
}

// LimitsIn reads these messages in a greeting.
func LimitsIn(greeting []byte) tracker.Limits {
	if !bytes.Contains(greeting, []byte(lostPrefix)) {
		return tracker.Limits{}
	}
	has := func(feature internals.Feature) bool { return bytes.Contains(greeting, lostMarker(feature)) }
	return tracker.Limits{Roles: has(internals.Roles), CancelWarning: has(internals.CancelWarnings), Moves: has(internals.SessionMoves)}
}
