package localserver

import (
	"bytes"
	"fmt"
	"strconv"

	"quorate/replication/entry"
	"quorate/replication/internals"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/keepalive"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// The gateway that follows a session may be another region's. It learns what the server's region knows from
// parameters in the session's greeting. Their names begin with "quorate.", by which routing.Backend.ClientGreeting
// keeps them from the client.

// WrappedMarker is in the greeting of a session with a replicated database. Only the server's region knows which those are.
var WrappedMarker = pgwire.Frame(pgwire.ParameterStatus, []byte("quorate.wrapped\x00on\x00"))

const databaseMarker = "quorate.database\x00"

// markers returns the messages that say what kind of database a session has.
func (t target) markers() (markers []byte) {
	if t.replicated {
		markers = append(markers, WrappedMarker...)
	}
	if t.id != 0 {
		markers = append(markers, pgwire.Frame(pgwire.ParameterStatus, fmt.Appendf(nil, "%s%x\x00", databaseMarker, uint64(t.id)))...)
	}
	return markers
}

// DatabaseIn returns the id of the further database that a greeting names; 0: the session has another kind.
func DatabaseIn(greeting []byte) (id entry.Database) {
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		if value, found := bytes.CutPrefix(body, []byte(databaseMarker)); found && kind == pgwire.ParameterStatus {
			number, _ := strconv.ParseUint(string(bytes.TrimSuffix(value, []byte{0})), 16, 64)
			id = entry.Database(number)
		}
		return false
	})
	return id
}

// SerializableMarker is in the greeting of a session for reads whose transactions are SERIALIZABLE by default.
var SerializableMarker = pgwire.Frame(pgwire.ParameterStatus, []byte("quorate.serializable\x00on\x00"))

// settingMarkers returns the messages that name the settings with which the session begins.
func (a *localAttempt) settingMarkers() []byte {
	const isolation = "default_transaction_isolation"
	var tcp keepalive.Settings
	level, named := pgwire.Setting(a.request.Parameters, isolation)
	for _, d := range a.password.Initial {
		if d.Database != "" && d.Database != a.target.name {
			continue
		}
		if tcp.Set(d.Name, d.Value); d.Name == isolation && !named {
			level = d.Value
		}
	}
	if tcp.SetAtStartup(a.request.Parameters); !a.request.Writes && sqltext.IsolationNamed(level) == sqltext.Serializable {
		return append(tcp.Marker(), SerializableMarker...)
	}
	return tcp.Marker()
}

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
