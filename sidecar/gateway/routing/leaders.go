package routing

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/gateway/lookup"
	"quorate/sidecar/shard/verdict"
	"quorate/tracing/wait"
)

// MainShard has all schemas that belong to no other shard.
const MainShard = "main"

// promotingPause is the interval at which a region that was elected looks whether it takes writes.
const promotingPause = 5 * time.Millisecond

// ErrNotLeading asks the gateway to look again who leads.
var ErrNotLeading = errors.New("this region does not lead")

// Shards is what the gateway asks of the shards that run in this region.
type Shards interface {
	// Names lists them, main first, and returns a channel that is closed when there may be
	// another. None is ever removed.
	Names() (names []string, changed <-chan struct{})
	// Schemas lists the schemas of a shard beside main.
	Schemas(shard string) []string
	// Joining lists those that are on their way from main to a shard. Schemas leaves them out.
	Joining(shard string) []string
	// Folded reports whether a shard beside main is led where main is.
	Folded(shard string) bool
	// Leader returns the region that leads a shard, as far as known. One of the channels is
	// closed when that may have changed.
	Leader(shard string) (region string, changed, moved <-chan struct{})
	// OwnTerm reports whether this region leads a shard. The order of a later term of the shard is greater, in any region.
	OwnTerm(shard string) (order [3]uint64, leads bool)
	// Opened returns when this region last learned that a region has begun a term of any shard; zero: it has not. Unlike
	// Leader, it shows every term, however short.
	Opened(region string) time.Time
	// TakesWrites reports whether clients can write in a shard in this region now.
	TakesWrites(shard string) bool
	// Fresh returns when this region's database shows every commit that was acknowledged
	// in any region before the call, in main's log and in those of some shards; nil: of all.
	Fresh(ctx context.Context, logs []string) error
	// Unconfirmed reports whether one of some transactions is known to have committed in this region's
	// server, and no majority has it yet.
	Unconfirmed(xids []uint64) bool
	// Confirmed waits until all earlier commits of a process of this region's server are confirmed, as
	// with synchronous_commit = remote_apply if applied is set.
	Confirmed(ctx context.Context, process uint32, applied bool) error
	// Verdicts returns what finds out which transactions of a lost leader took effect. It is nil
	// until the logs are open.
	Verdicts() *verdict.Judge
	// NoteFailover reports a commit that has outlasted its leader, for metrics and traces. It never blocks.
	NoteFailover(wait.Failover)
	// NoteAnswer reports the times of a request that has taken some time and ended a transaction in a region, for
	// metrics and traces. It never blocks.
	NoteAnswer(region string, a wait.Answer, took time.Duration)
	// Departures counts how often another region has taken a log over from this one. Returned is the number of
	// the last departure of a shard that this region leads again.
	Departures() uint64
	Returned(shard string) uint64
}

// Leaders knows who leads each shard, for all sessions.
type Leaders struct {
	region   string // this one
	writable lookup.Shared[error]

	placement atomic.Pointer[Placement]

	mu     sync.Mutex
	shards Shards                // nil: the sidecar has not joined the cluster yet
	last   map[string]Leadership // the newest of each shard
	terms  []Term                // see Terms
	moved  chan struct{}         // closed at the next change of what is above
}

// Leadership is the time in which one region leads a shard.
type Leadership struct {
	Shard, Region string
	Ctx           context.Context // ends when another region leads
	end           context.CancelFunc
	unknown       bool // which region leads at the moment; this is the last one that did
}

// NewLeaders returns the Leaders of a region that knows of none yet.
func NewLeaders(region string) *Leaders {
	return &Leaders{region: region, last: map[string]Leadership{}, moved: make(chan struct{})}
}

// Join gives the gateway the shards that it routes to.
func (l *Leaders) Join(s Shards) { l.set(func() { l.shards = s }) }

func (l *Leaders) set(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	close(l.moved)
	l.moved = make(chan struct{})
}

// Joined returns the shards; nil: there are none yet.
func (l *Leaders) Joined() Shards {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.shards
}

// Get returns who leads a shard, or who did if that is not known at the moment.
func (l *Leaders) Get(shard string) (leader Leadership, known bool, moved <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	leader, led := l.last[shard]
	return leader, led && !leader.unknown, l.moved
}

// Follow watches who leads until ctx ends. begun is called when a shard has its first
// leader, or other schemas.
func (l *Leaders) Follow(ctx context.Context, begun func(shard string)) {
	var following sync.WaitGroup
	defer following.Wait()
	for followed := 0; ; {
		l.mu.Lock()
		shards, changed := l.shards, (<-chan struct{})(l.moved)
		l.mu.Unlock()
		if shards != nil {
			var names []string
			names, changed = shards.Names()
			for _, shard := range names[followed:] {
				following.Go(func() { l.followOne(ctx, shards, shard, begun) })
			}
			followed = len(names)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (l *Leaders) followOne(ctx context.Context, shards Shards, shard string, begun func(shard string)) {
	for schemas := shards.Schemas(shard); ; {
		leader, known, _ := l.Get(shard)
		region, changed, moved := shards.Leader(shard)
		l.noteTerm(shards, shard, region) // first, so that a region which says that it does not lead has no term
		switch {
		case region == "" && known:
			leader.unknown = true
			l.set(func() { l.last[shard] = leader })
		case region != "" && region != leader.Region:
			next := Leadership{Shard: shard, Region: region}
			next.Ctx, next.end = context.WithCancel(ctx)
			l.set(func() { // The last leadership ends under the same lock, so that no session sees both as current.
				l.last[shard] = next
				if leader.end != nil {
					leader.end()
				}
			})
			if leader.end == nil {
				begun(shard)
			}
		case region != "" && !known:
			leader.unknown = false
			l.set(func() { l.last[shard] = leader })
		}
		if now := shards.Schemas(shard); !slices.Equal(now, schemas) {
			schemas = now
			begun(shard)
		}
		select {
		case <-changed:
		case <-moved:
		case <-ctx.Done():
			return
		}
	}
}

// AwaitWritable waits, while this region is being promoted, until it takes writes.
func (l *Leaders) AwaitWritable(ctx context.Context, shard string) error {
	if shards := l.Joined(); shards != nil && shards.TakesWrites(shard) {
		return nil
	}
	// After a failover a thousand clients may wait for the same, and must not hold it up.
	refused, err := l.writable.Get(ctx, shard, time.Time{}, func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), LeaderWait)
		defer cancel()
		return l.watchWritable(ctx, shard)
	})
	if err != nil {
		return ErrNotLeading
	}
	return refused
}

func (l *Leaders) watchWritable(ctx context.Context, shard string) error {
	for {
		shards := l.Joined()
		if shards == nil {
			return ErrNotLeading
		}
		if shards.TakesWrites(shard) {
			return nil
		}
		if region, _, _ := shards.Leader(shard); region != l.region {
			return ErrNotLeading
		}
		select {
		case <-ctx.Done():
			return ErrNotLeading
		case <-time.After(promotingPause):
		}
	}
}

// Supersession returns a function that reports whether this region has lost and regained the lead of a place
// since the call. The client's gateway may then have sent the session's open request to another leader.
func (l *Leaders) Supersession(at Place) func() bool {
	shards := l.Joined()
	if shards == nil {
		return func() bool { return false }
	}
	since := shards.Departures()
	return func() bool {
		if shards.Departures() == since {
			return false
		}
		shard, _ := l.ShardOf(at)
		return shards.Returned(shard) > since
	}
}

// LeadsAll reports whether a region leads every shard, as far as this one knows.
func (l *Leaders) LeadsAll(region string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, leader := range l.last {
		if leader.unknown || leader.Region != region {
			return false
		}
	}
	return true
}

// Regions lists the regions that lead a shard, or did so last, and counts those shards. The channel is closed when
// that may have changed.
func (l *Leaders) Regions() (regions []string, shards int, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, leader := range l.last {
		if !slices.Contains(regions, leader.Region) {
			regions = append(regions, leader.Region)
		}
	}
	return regions, len(l.last), l.moved
}
