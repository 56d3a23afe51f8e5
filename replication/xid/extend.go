package xid

import "time"

// firstNormal is the lowest id that a transaction can have. Those below it have special meanings, in every epoch.
const firstNormal = 3

// Extend adds the epoch to a 32-bit id, as the WAL and logical decoding give it. counter must be a recent value of the
// server's counter: PostgreSQL keeps all ids in use within 2^31 of the present one, but not of any older one.
func Extend(id uint32, counter uint64) uint64 {
	full := int64(counter) + int64(int32(id-uint32(counter)))
	if id < firstNormal || full < 0 {
		return uint64(id)
	}
	return uint64(full)
}

// Possible reports whether a server can have assigned an id. Earlier versions have logged ids just below 2^64 for commits
// in a database that had been idle for 2^31 transactions.
func Possible(id uint64) bool { return id < 1<<63 }

// A Reading is what a server's counter was at some time.
type Reading struct {
	Next uint64
	At   time.Time // when the server was asked; zero: never
}
