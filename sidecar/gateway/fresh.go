package gateway

import (
	"cmp"
	"context"
	"sync"
	"time"

	"quorate/sidecar/gateway/lookup"
)

// freshWithin bounds how long a read waits until this region's database is new enough.
const freshWithin = 10 * time.Second

// freshness knows how new this region's database is: that it shows every commit which was
// acknowledged, in any region, before some time. All levels of reading are questions about
// that time.
type freshness struct {
	// look returns when the database shows every commit acknowledged before the call.
	look func(context.Context) error

	looks lookup.Shared[error]

	mu   sync.Mutex
	asOf time.Time // it shows what was acknowledged before
}

// await returns when the database shows every commit acknowledged before a time, which is
// not in the future.
func (f *freshness) await(ctx context.Context, since time.Time) error {
	if f.shows(since) {
		return nil
	}
	failed, err := f.looks.Get(ctx, "", since, f.run)
	return cmp.Or(err, failed)
}

// shows reports whether that is known without a look.
func (f *freshness) shows(since time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !f.asOf.Before(since)
}

func (f *freshness) run() error {
	ctx, cancel := context.WithTimeout(context.Background(), freshWithin)
	defer cancel()
	began := time.Now()
	if err := f.look(ctx); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asOf = began
	return nil
}
