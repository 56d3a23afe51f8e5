package tracing

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	"quorate/replication/entry"
)

// Commit identifies the commit that a span belongs to, by Incarnation and EndLSN.
// The fields after Client only describe it; zero omits them.
type Commit struct {
	Incarnation uint64
	EndLSN      entry.LSN
	Client      entry.Trace // from the entry's header; zero if the client sent none
	Own         bool        // this region has proposed it; only Accepted asks

	Xid      uint64
	Database entry.Database
	Rows     uint32
	Bytes    uint64

	Shard         string
	Group         uint32
	Slot          uint64
	BallotCounter uint64
	BallotReplica uint32
}

// flagSampled is the sampled bit of W3C trace flags.
const flagSampled = 1

// identity is what every region computes in the same way about a commit.
type identity struct {
	traceID  [16]byte
	commitID [8]byte // span id of the commit span
}

// identify computes a digest of what identifies the commit. Bytes 0-15 are the trace
// id, 16-23 the id of the commit span, which therefore differs between two commits in
// one client trace.
func identify(cluster [sha256.Size]byte, c Commit) identity {
	var b [sha256.Size + 16]byte
	copy(b[:], cluster[:])
	binary.BigEndian.PutUint64(b[sha256.Size:], c.Incarnation)
	binary.BigEndian.PutUint64(b[sha256.Size+8:], uint64(c.EndLSN))
	digest := sha256.Sum256(b[:])
	id := identity{traceID: [16]byte(digest[:16]), commitID: nonZero([8]byte(digest[16:24]))}
	if c.Client.TraceID != ([16]byte{}) {
		id.traceID = c.Client.TraceID
	}
	return id
}

// spanID returns the id of a span other than commit. The same step may happen in several regions, and more than
// once in a region: a new leader has an entry accepted again, and replay repeats its work after a crash.
func spanID(parent [8]byte, name, region string, start time.Time) [8]byte {
	var room [96]byte
	b := append(room[:0], parent[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(start.UnixNano()))
	b = append(append(b, name...), 0)
	b = append(b, region...)
	digest := sha256.Sum256(b)
	return nonZero([8]byte(digest[:8]))
}

// nonZero avoids the one span id that W3C defines as invalid.
func nonZero(id [8]byte) [8]byte {
	if id == ([8]byte{}) {
		id[7] = 1
	}
	return id
}

// sampled decides with information that all regions have. The client's decision has
// priority. Otherwise the low 63 bits of the trace id are compared with the ratio, as
// in other OpenTelemetry samplers.
func (id identity) sampled(client entry.Trace, below uint64) bool {
	if client.TraceID != ([16]byte{}) {
		return client.Flags&flagSampled != 0
	}
	return binary.BigEndian.Uint64(id.traceID[8:])>>1 < below
}

// samplingBound returns the exclusive upper limit of 63-bit numbers for a ratio.
func samplingBound(ratio float64) uint64 {
	if ratio >= 1 {
		return 1 << 63
	}
	return uint64(ratio * (1 << 63))
}
