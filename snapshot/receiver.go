package snapshot

import "context"

type forRegionKey struct{}

func forRegion(ctx context.Context) context.Context {
	return context.WithValue(ctx, forRegionKey{}, true)
}

// ForRegion tells Source.Open whether another region waits for the snapshot, to be repaired or seeded. A backup can wait longer.
func ForRegion(ctx context.Context) bool { return ctx.Value(forRegionKey{}) != nil }
