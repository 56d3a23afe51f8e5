package console

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/status/diagnosis"
)

// measureWithin is how long a region measures. It is waited for a second longer.
const measureWithin = 3 * time.Second

// measure returns the round trips from this region to the others.
func (c *Console) measure(ctx context.Context) *consolepb.RoundTripsReply {
	return &consolepb.RoundTripsReply{Nanoseconds: askRegions(ctx, c, measureWithin, func(ctx context.Context, conn *grpc.ClientConn) (int64, error) {
		took, err := diagnosis.RoundTrip(ctx, conn)
		return int64(took), err
	})}
}

// roundTrips returns milliseconds by the region that measured, and the one that answered.
func (c *Console) roundTrips(ctx context.Context) (map[string]map[string]float64, error) {
	var own *consolepb.RoundTripsReply
	var measuring sync.WaitGroup
	measuring.Go(func() { own = c.measure(ctx) })
	replies := askRegions(ctx, c, measureWithin+time.Second, func(ctx context.Context, conn *grpc.ClientConn) (*consolepb.RoundTripsReply, error) {
		return consolepb.NewConsoleClient(conn).RoundTrips(ctx, &consolepb.RoundTripsRequest{})
	})
	measuring.Wait()
	replies[c.cfg.Region] = own
	matrix := map[string]map[string]float64{}
	for from, r := range replies {
		matrix[from] = map[string]float64{}
		for to, took := range r.GetNanoseconds() {
			matrix[from][to] = milliseconds(took)
		}
	}
	return matrix, nil
}
