package tracker

import (
	"encoding/binary"
	"slices"
)

// unwrapped are the fixed OIDs of the built-in functions that write large objects and logical messages. In
// the replicated database, wrappers have their names: see quorate.wrappers. lo_open is left out, because it
// writes nothing.
var unwrapped = []uint32{715, 764, 767, 955, 957, 964, 1004, 3172, 3457, 3460, 3577, 3578}

// isUnwrapped reports whether the body of a FunctionCall names one of these.
func isUnwrapped(body []byte) bool {
	return len(body) >= 4 && slices.Contains(unwrapped, binary.BigEndian.Uint32(body))
}
