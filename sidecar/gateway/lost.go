package gateway

import (
	"bytes"

	"quorate/replication/internals"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

// The gateway that follows a session may be another region's than the one whose server has failed
// a probe. It learns of that from a ParameterStatus in the session's greeting.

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

// lostIn reads these messages in a greeting.
func lostIn(greeting []byte) tracker.Lost {
	if !bytes.Contains(greeting, []byte(lostPrefix)) {
		return tracker.Lost{}
	}
	has := func(feature internals.Feature) bool { return bytes.Contains(greeting, lostMarker(feature)) }
	return tracker.Lost{Roles: has(internals.Roles), CancelWarning: has(internals.CancelWarnings), Moves: has(internals.SessionMoves)}
}

func rolesRefused(region string) *refusal {
	r := refuse(codeNotSupported, "commands on roles, databases and event triggers cannot be replicated from the PostgreSQL server of region %s", region)
	r.detail = "That server has failed a probe. The command was not run."
	r.hint = "paxosctl status names the probe. Let a region lead whose server has passed it, or upgrade Quorate."
	return r
}
