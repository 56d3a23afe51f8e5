package gateway

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/gateway/lookup"
	"quorate/sidecar/gateway/notify/notifypb"
)

// freshWithin bounds how long a read waits until its database is new enough.
const freshWithin = 10 * time.Second

// freshPause is the interval at which a region is asked again that cannot be reached.
const freshPause = 50 * time.Millisecond

// freshness knows how new a region's database is: that it shows every commit which was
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

// otherRegions has the freshness of each other region that has served a session with a level.
type otherRegions struct {
	mu  sync.Mutex
	all map[string]*freshness
}

// freshnessOf returns that of any region.
func (g *Gateway) freshnessOf(region string) *freshness {
	if region == g.cfg.Region.Region {
		return g.new
	}
	o := &g.others
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.all == nil {
		o.all = map[string]*freshness{}
	}
	if o.all[region] == nil {
		o.all[region] = &freshness{look: func(ctx context.Context) error { return g.lookAt(ctx, region) }}
	}
	return o.all[region]
}

// lookAt is freshness.look for another region. The call belongs to the service for notifications, where earlier releases
// answer it too.
func (g *Gateway) lookAt(ctx context.Context, region string) error {
	for {
		conn, err := g.cfg.Peers.Conn(region)
		if err == nil {
			_, err = notifypb.NewNotificationsClient(conn).Fresh(ctx, &notifypb.FreshRequest{}, grpc.WaitForReady(true))
		}
		if err == nil {
			return nil
		}
		if status.Code(err) == codes.Unavailable { // if the region is gone, the session soon gives its server up
			select {
			case <-time.After(freshPause):
				continue
			case <-ctx.Done():
			}
		}
		return fmt.Errorf("ask region %s: %s", region, status.Convert(err).Message())
	}
}
