package diagnosis

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// clockTries is how often a clock is asked. The fastest answer counts; the first one
// may have waited for the connection.
const clockTries = 4

// process tells this start of the program from others.
var process = rand.Uint64()

// Now answers a request for the time.
func Now() *diagnosispb.ClockReply {
	return &diagnosispb.ClockReply{WallNs: time.Now().UnixNano(), BootNs: int64(runner.BootTime()), Process: process}
}

// Offset says by how much a clock is ahead of another, here usually the caller's. The
// true value is at most Error away.
type Offset struct{ Ahead, Error time.Duration }

// OffsetOf returns the offset in a report, and whether it was measured.
func OffsetOf(o *diagnosispb.Offset) (Offset, bool) {
	return Offset{time.Duration(o.GetAheadNs()), time.Duration(o.GetErrorNs())}, o != nil
}

func (o Offset) proto() *diagnosispb.Offset {
	return &diagnosispb.Offset{AheadNs: int64(o.Ahead), ErrorNs: int64(o.Error)}
}

// From returns the offset from another clock, if both were measured from the same one.
func (o Offset) From(other Offset) Offset {
	return Offset{Ahead: o.Ahead - other.Ahead, Error: o.Error + other.Error}
}

// offsetOf computes an offset from one request: sent and arrived are nanoseconds of this
// clock, there is what the other one told. How the round trip was divided between the
// two ways is unknown, so half of it is the largest error.
func offsetOf(sent, there, arrived int64) Offset {
	half := (arrived - sent) / 2
	return Offset{Ahead: time.Duration(there - sent - half), Error: time.Duration(half + 1)}
}

// reading is one look at the clocks of another machine.
type reading struct {
	at         paxosgroup.Instant // here
	wall, boot Offset
	process    uint64 // of the sidecar that answered
}

// RoundTrip returns the shortest of a few round trips to the sidecar at the other end of conn.
func RoundTrip(ctx context.Context, conn grpc.ClientConnInterface) (time.Duration, error) {
	best, err := readClocks(ctx, conn)
	return 2 * best.boot.Error, err
}

// readClocks asks the sidecar at the other end of conn for the time.
func readClocks(ctx context.Context, conn grpc.ClientConnInterface) (best reading, err error) {
	client := diagnosispb.NewDiagnosisClient(conn)
	for try := range clockTries {
		sent := Now()
		there, err := client.Clock(ctx, &diagnosispb.ClockRequest{})
		if err != nil {
			return reading{}, err
		}
		arrived := Now()
		r := reading{
			at: paxosgroup.Instant(arrived.BootNs), process: there.GetProcess(),
			wall: offsetOf(sent.WallNs, there.GetWallNs(), arrived.WallNs), boot: offsetOf(sent.BootNs, there.GetBootNs(), arrived.BootNs),
		}
		if try == 0 || r.boot.Error < best.boot.Error {
			best = r
		}
	}
	return best, nil
}
