package gateway

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/notify"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/postgres/pgwire"
	"quorate/tick"
)

const (
	// forgetAfter is the interval at which the gateway forgets the further databases that nothing here needs.
	forgetAfter = time.Minute
	// surveyedWithin is how long the first sessions with a further database wait for the survey of its routines.
	surveyedWithin = time.Second
)

// database is what the sessions with one database share. They know a further one by its id, because its name may pass to another.
type database struct {
	id      entry.Database
	surveys state.Surveys
	traces  state.Traces

	routines       atomic.Pointer[state.Survey] // in this region's server; nil: there is none, or it was not asked yet
	schema         surveyedSchema
	borrowed       atomic.Pointer[graph.Graph] // in a region without a database; see borrowGraphs
	listenRoutines listenRoutines
	served         localserver.Routines // for the sessions that this region's server runs
	notifications  *notify.Hub

	surveyed    context.Context // ends with the first attempt at a survey
	endSurveyed context.CancelFunc

	// databases.mu guards these.
	usedAt time.Time
	stop   context.CancelFunc // nil: its goroutines have not been started
}

// databases are the further ones that have had a session here.
type databases struct {
	added chan struct{} // holds a token when there is a new one

	mu  sync.Mutex
	all map[entry.Database]*database
}

// databaseOf returns that of a new session. The region of an early release does not mark the first database, and a witness
// does not know its name.
func (g *Gateway) databaseOf(ctx context.Context, s *session) *database {
	if !s.replicated && g.cfg.Database != nil && !g.local.IsFirst(s.request.Parameters) {
		return &g.unreplicated
	}
	return g.database(ctx, localserver.DatabaseIn(s.backend.Greeting))
}

// apart reports whether a session hears and reads only its own server.
func (g *Gateway) apart(s *session) bool {
	return s.database == &g.unreplicated || pgwire.IsReplication(s.request.Parameters)
}

// database returns a replicated one.
func (g *Gateway) database(ctx context.Context, id entry.Database) *database {
	if id == 0 {
		return g.first
	}
	further := &g.further
	further.mu.Lock()
	d := further.all[id]
	if d == nil {
		d = &database{id: id, notifications: g.first.notifications.In(id)}
		d.surveyed, d.endSurveyed = context.WithTimeout(context.Background(), surveyedWithin)
		further.all[id] = d
		select {
		case further.added <- struct{}{}:
		default:
		}
	}
	d.usedAt = time.Now()
	further.mu.Unlock()
	select {
	case <-d.surveyed.Done():
	case <-ctx.Done():
	}
	return d
}

// followDatabases does the periodic work for each further database that is in use, until ctx ends.
func (g *Gateway) followDatabases(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	further := &g.further
	for forget := (<-chan time.Time)(nil); ; {
		select {
		case <-further.added:
		case <-forget:
		case <-ctx.Done():
			return
		}
		used := map[*database]bool{}
		for _, s := range g.sessions.every() {
			used[s.database] = true
		}
		further.mu.Lock()
		forget = nil
		for id, d := range further.all {
			switch {
			case d.stop == nil:
				ctx, stop := context.WithCancel(ctx)
				d.stop = stop
				following.Go(func() { g.followDatabase(ctx, d) })
			case !used[d] && time.Since(d.usedAt) > forgetAfter && !g.local.Has(id):
				d.stop()
				delete(further.all, id)
			}
		}
		if len(further.all) > 0 {
			forget = tick.After(forgetAfter)
		}
		further.mu.Unlock()
	}
}

// followDatabase does that for one database.
func (g *Gateway) followDatabase(ctx context.Context, d *database) {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { d.notifications.Run(ctx) })
	switch serves := len(g.listeners) > 0; {
	case g.cfg.Database != nil && (serves || d == g.first && g.awaitBorrower(ctx)):
		g.watchRoutines(ctx, d)
	case g.cfg.Database == nil && serves && d == g.first:
		g.borrowGraphs(ctx)
	}
	d.noteSurveyed()
}

func (d *database) noteSurveyed() {
	if d.endSurveyed != nil {
		d.endSurveyed()
	}
}

// checkDatabase returns an error unless another server has the session's own database under the same name.
func (s *session) checkDatabase(next *routing.Backend) error {
	if localserver.DatabaseIn(next.Greeting) != s.database.id {
		return errors.New("another database has the name of its own by now")
	}
	return nil
}
