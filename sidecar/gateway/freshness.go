package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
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
	asOf time.Time                   // it shows what was acknowledged before
	kept map[time.Duration]time.Time // when a session has last relied on each interval of looks
}

// keptFor is how long a database is kept fresh after the last request with a bound.
const keptFor = time.Minute

// keepWithin has the database looked at in the background, so often that requests with a bound need not wait.
func (f *freshness) keepWithin(bound time.Duration, stopped <-chan struct{}) {
	interval := time.Duration(1) << (bits.Len64(uint64(bound/2)) - 1) // so there are twenty at most
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.kept == nil {
		f.kept = map[time.Duration]time.Time{}
	}
	if _, running := f.kept[interval]; !running {
		go f.keep(interval, stopped)
	}
	f.kept[interval] = time.Now()
}

func (f *freshness) keep(interval time.Duration, stopped <-chan struct{}) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-stopped:
			return
		}
		_ = f.await(context.Background(), time.Now().Add(-interval/2)) // a request that needs the look learns why it fails
		f.mu.Lock()
		unused := time.Since(f.kept[interval]) > keptFor
		if unused {
			delete(f.kept, interval)
		}
		f.mu.Unlock()
		if unused {
			return
		}
	}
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

// share is the part of a database that a request reads. The zero value is all of it.
type share struct {
	logs      []string // sorted
	placement uint64   // the digest of the routing.Placement by which these have its tables
}

func (s share) whole() bool { return s.placement == 0 }

// sharesMax bounds the shares whose readers wait together.
const sharesMax = 1024

// otherRegions has the freshness of each other region that has served a session with a level, and of the shares of all regions.
type otherRegions struct {
	mu     sync.Mutex
	all    map[string]*freshness
	shares map[string]*freshness
}

// freshnessOf returns that of a share in any region.
func (g *Gateway) freshnessOf(region string, part share) *freshness {
	here := region == g.cfg.Region.Region
	if here && part.whole() {
		return g.new
	}
	o := &g.others
	o.mu.Lock()
	defer o.mu.Unlock()
	known, key := &o.all, region
	if !part.whole() {
		known, key = &o.shares, fmt.Sprint(region, part)
	}
	if *known == nil || len(*known) > sharesMax {
		*known = map[string]*freshness{}
	}
	if (*known)[key] == nil {
		(*known)[key] = &freshness{look: func(ctx context.Context) error {
			if here {
				return g.lookHere(ctx, part)
			}
			return g.lookAt(ctx, region, part)
		}}
	}
	return (*known)[key]
}

// lookHere is freshness.look for this region. The answer of main's leader tells whether tables have changed logs unnoticed.
func (g *Gateway) lookHere(ctx context.Context, part share) error {
	shards := g.leaders.Joined()
	if shards == nil {
		return errors.New("the sidecar has not joined the cluster yet")
	}
	if !part.whole() {
		if err := shards.Fresh(ctx, part.logs); err != nil || g.leaders.Placement().Digest == part.placement {
			return err
		}
	}
	return shards.Fresh(ctx, nil)
}

// serveFresh answers another region's lookAt.
func (g *Gateway) serveFresh(ctx context.Context, logs []string, placement uint64) error {
	return g.freshnessOf(g.cfg.Region.Region, share{logs, placement}).await(ctx, time.Now())
}

// lookAt is freshness.look for another region. The call belongs to the service for notifications, where earlier releases
// answer it too, for all shards.
func (g *Gateway) lookAt(ctx context.Context, region string, part share) error {
	for {
		conn, err := g.cfg.Peers.Conn(region)
		if err == nil {
			_, err = notifypb.NewNotificationsClient(conn).Fresh(ctx, &notifypb.FreshRequest{Logs: part.logs, Placement: part.placement}, grpc.WaitForReady(true))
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
