package notify

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/earlycommit"
	"quorate/sidecar/gateway/notify/notifypb"
	"quorate/sidecar/gateway/routing"
	"quorate/tick"
)

// unheardMax is how long a region may be known as a leader without its stream. What is known may be
// out of date for a moment after a region has handed over and stopped.
const unheardMax = 2 * time.Second

// Config says what a Hub belongs to.
type Config struct {
	Region  string
	Sources func() []string // the regions that have a database, this one included if it has
	Leaders func() Leaders
	// Opened returns when this region last learned that a region has begun a term, however short; zero: it has not.
	Opened func(region string) time.Time
	// Fresh returns when this region shows every commit that was acknowledged before a time.
	Fresh func(ctx context.Context, since time.Time) error
	// FreshIn answers a FreshRequest that names logs.
	FreshIn func(ctx context.Context, logs []string, placement uint64) error
	Connect func(context.Context, entry.Database) (*pgx.Conn, error) // to this region's server
	Early   *earlycommit.Keeper
	Dial    func(region string) (*grpc.ClientConn, error)
	Logger  *slog.Logger
}

// Leaders is who leads, as far as this region knows.
type Leaders struct {
	Regions []string        // that lead a shard, or were the last to
	Sharded bool            // there is a shard beside main
	Terms   []routing.Term  // this region's own, until it knows of their successors
	Changed <-chan struct{} // closed when any of this may have changed
}

// Hub serves this region's listeners in one database. That of the first database also sends to the hubs of all
// databases and regions, because only it has seen since when this region leads or does not.
type Hub struct {
	cfg      Config
	database entry.Database
	first    *Hub

	mu        sync.Mutex
	listeners map[*Listener]bool
	channels  map[string]map[*Listener]bool
	version   uint64 // of channels
	streams   map[string]*stream
	sharded   bool          // some region has said so; shards are never removed
	changed   chan struct{} // closed when listeners, version or the state of a stream has changed
	leads     bool          // this region does
	ledUntil  time.Time     // otherwise; zero: it never has

	sourcesRead time.Time // a region that was no source then has taken no writes before
}

// New returns the Hub of the first database, which has started nothing.
func New(cfg Config) *Hub {
	h := &Hub{cfg: cfg, listeners: map[*Listener]bool{}, channels: map[string]map[*Listener]bool{}, streams: map[string]*stream{}, changed: make(chan struct{})}
	h.first = h
	h.addStreams()
	return h
}

// In returns a new Hub for a further database, which has started nothing.
func (h *Hub) In(database entry.Database) *Hub {
	further := New(h.cfg)
	h.mu.Lock()
	defer h.mu.Unlock()
	further.database, further.first, further.sharded = database, h, h.sharded
	return further
}

// addStreams adds a stream for each new source. The listeners have not heard it so far, so they
// fail if it takes writes before they do. The caller holds mu.
func (h *Hub) addStreams() {
	for _, region := range h.cfg.Sources() {
		if h.streams[region] != nil {
			continue
		}
		h.streams[region] = &stream{region: region}
		for l := range h.listeners {
			if l.hears {
				l.deafSince[region] = h.sourcesRead
			}
		}
	}
	h.sourcesRead = time.Now()
}

// followSources starts the streams of new sources, and ends those of regions that have left. The
// caller holds mu.
func (h *Hub) followSources(ctx context.Context, streaming *sync.WaitGroup) {
	sources := h.cfg.Sources()
	for region, s := range h.streams {
		switch wanted := slices.Contains(sources, region); {
		case wanted && s.stop == nil:
			ctx, stop := context.WithCancel(ctx)
			s.stop = stop
			streaming.Go(func() { h.keep(ctx, s) })
		case !wanted:
			if s.stop != nil {
				s.stop()
			}
			delete(h.streams, region)
		}
	}
}

// Run keeps streams while there are listeners, until ctx ends.
func (h *Hub) Run(ctx context.Context) {
	var streaming sync.WaitGroup
	defer streaming.Wait()
	for {
		h.mu.Lock()
		leaders := h.leaders()
		h.followSources(ctx, &streaming)
		h.failUnheard(leaders.Regions)
		for l := range h.listeners {
			l.failSkipped()
		}
		h.expireHeld()
		h.mu.Unlock()
		select {
		case <-leaders.Changed:
		case <-tick.After(unheardMax / 2):
		case <-ctx.Done():
			return
		}
	}
}

// leaders takes note of who leads. The caller holds mu.
func (h *Hub) leaders() Leaders {
	now := h.cfg.Leaders()
	h.addStreams() // after Leaders, so that every leader has one
	leads := slices.Contains(now.Regions, h.cfg.Region)
	if h.leads && !leads {
		h.ledUntil = time.Now()
	}
	h.leads, h.sharded = leads, h.sharded || now.Sharded
	return now
}

// noteDropped says that a stream from this region has ended without some notifications. Their commits may
// be effective, so listeners must fail as if the region had led until now.
func (h *Hub) noteDropped() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ledUntil = time.Now()
}

// state returns what other regions are told of this one, and a channel that is closed when it may change.
func (h *Hub) state() (*notifypb.State, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	changed := h.leaders().Changed
	state := &notifypb.State{Leads: h.leads, IdleForMicros: -1}
	if !h.ledUntil.IsZero() {
		state.IdleForMicros = time.Since(h.ledUntil).Microseconds()
	}
	return state, changed
}

// failUnheard fails the listeners that have no stream from a leader. The caller holds mu.
func (h *Hub) failUnheard(leaders []string) {
	for _, region := range leaders {
		s := h.streams[region]
		if s == nil {
			continue
		}
		for l := range h.listeners {
			if since, deaf := l.deafSince[region]; deaf && time.Since(since) > unheardMax {
				l.missed(region, fmt.Errorf("region %s leads, and its notifications do not arrive here", region))
			}
		}
	}
}

// announce wakes all that wait for a change. The caller holds mu.
func (h *Hub) announce() {
	close(h.changed)
	h.changed = make(chan struct{})
}
