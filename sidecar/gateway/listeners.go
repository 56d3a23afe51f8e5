package gateway

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/notify"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// newHub returns what brings other regions' notifications in the first database to this gateway.
func (g *Gateway) newHub() *notify.Hub {
	cfg := notify.Config{Region: g.cfg.Region.Region, Leaders: g.notifyingLeaders, Opened: g.leaders.Opened, Fresh: g.new.await, Early: g.local.EarlyCommits(), Dial: g.cfg.Peers.Conn, Logger: g.cfg.Logger}
	cfg.FreshIn = g.serveFresh
	cfg.Sources = func() []string { return g.cfg.Region.Names(config.Region.HasDatabase) }
	cfg.Connect = func(ctx context.Context, id entry.Database) (*pgx.Conn, error) {
		return g.local.Connect(ctx, id, purpose.Notifications)
	}
	return notify.New(cfg)
}

// notifyingLeaders returns the leaders of all shards.
func (g *Gateway) notifyingLeaders() notify.Leaders {
	regions, shards, changed := g.leaders.Regions()
	return notify.Leaders{Regions: regions, Sharded: shards > 1, Terms: g.leaders.Terms(), Changed: changed}
}

// listenRoutines are the routines whose call may change a session's channels, and the tables whose triggers may. The server
// does not report such a change.
type listenRoutines struct {
	words atomic.Pointer[sqltext.Calls] // in their names, in lower case; nil: there are none

	mu    sync.Mutex
	names []state.Listener
	added time.Time // when a session last told of one, which this region may not show yet
}

// update takes the names that a search has found, and returns the new ones. Only a search in this
// region's database, which is complete, removes any.
func (r *listenRoutines) update(names []state.Listener, complete bool) (fresh []state.Listener) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fresh = slices.DeleteFunc(slices.Clone(names), func(name state.Listener) bool { return slices.Contains(r.names, name) })
	if !complete {
		r.added = time.Now()
	}
	if time.Since(r.added) < time.Minute {
		names = append(r.names, fresh...)
	}
	var words *sqltext.Calls
	if r.names = names; len(names) > 0 {
		words = &sqltext.Calls{}
	}
	for _, one := range names {
		sqltext.EachWord([]byte(sqltext.Lower(one.Name)), func(word []byte, _ int) {
			if one.Table {
				words.Add(sqltext.TargetOf(string(word), true))
			} else {
				words.Add(sqltext.NameOf(string(word)))
			}
		})
	}
	r.words.Store(words)
	return fresh
}

// learnListeners takes the result of a search. Sessions that may have called a new routine already are asked
// for their channels.
func (g *Gateway) learnListeners(d *database, names []state.Listener, complete bool) {
	fresh := d.listenRoutines.update(names, complete)
	if len(fresh) == 0 {
		return
	}
	for _, s := range g.sessions.with(d) {
		s.mu.Lock()
		used := func(one state.Listener) bool { return one.UsedBy(&s.track.Usage().Calls) }
		if l := s.listening; l != nil && slices.ContainsFunc(fresh, used) {
			l.recheck = true
			s.track.DoubtPrepared()
			l.start()
			s.track.WantTurn()
			s.changed.Broadcast()
		}
		s.mu.Unlock()
	}
}

func (s *sessions) every() []*session {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.all))
}

// with lists the sessions with a database.
func (s *sessions) with(d *database) []*session {
	return slices.DeleteFunc(s.every(), func(one *session) bool { return one.database != d })
}
