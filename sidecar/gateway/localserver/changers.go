package localserver

import (
	"bytes"
	"encoding/hex"
	"strings"
	"sync/atomic"

	"quorate/sidecar/postgres/pgwire"
)

// A gateway without a database cannot watch the routines. So the greeting of a session with a tag names those that may
// change it, and its gateway still knows them when they have been dropped or replaced.

const (
	changersMarker = "quorate.changers\x00"
	// changersBytesMax bounds the list, which each log-in carries. Further names are left out.
	changersBytesMax = 8 << 10
)

// Routines is what the sessions with one database of this region's server need to know of its routines. The zero value
// knows nothing yet.
type Routines struct {
	changers atomic.Pointer[[]byte] // the message of TellChangers
	// Indifferent says that no routine and no rule can tell a simple query from the extended protocol.
	Indifferent atomic.Bool
}

// TellChangers takes the names of the routines that may change a session, as the server's bytes.
func (r *Routines) TellChangers(names []string) {
	var list, message []byte
	for _, name := range names {
		if len(list) < changersBytesMax {
			list = append(hex.AppendEncode(list, []byte(name)), ' ')
		}
	}
	if len(list) > 0 {
		message = pgwire.Frame(pgwire.ParameterStatus, []byte(changersMarker+string(list)+"\x00"))
	}
	r.changers.Store(&message)
}

// ChangersIn returns the names in a greeting, in the order in which TellChangers has got them.
func ChangersIn(greeting []byte) (names []string) {
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		if list, found := bytes.CutPrefix(body, []byte(changersMarker)); found && kind == pgwire.ParameterStatus {
			for field := range strings.FieldsSeq(strings.TrimSuffix(string(list), "\x00")) {
				if name, err := hex.DecodeString(field); err == nil {
					names = append(names, string(name))
				}
			}
		}
		return false
	})
	return names
}
