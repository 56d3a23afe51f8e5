package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/flow"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// boundMin is the smallest staleness that can be asked for. Below it every statement
	// would ask the other regions anyway.
	boundMin = 100 * time.Millisecond
	boundMax = 24 * time.Hour
)

// level is how new the data must be that a statement reads.
type level struct {
	name  string           // empty: the gateway has chosen it for one request
	since func() time.Time // of the statement that arrives now; nil: anything will do
	bound time.Duration    // of bounded; 0: it is another level
}

// levelOf returns the level that a start-up packet asks for.
func (g *Gateway) levelOf(parameters map[string]string) (level, error) {
	asked, ok := pgwire.Setting(parameters, routing.ReadSetting)
	if !ok {
		asked = routing.LocalLevel
	}
	return g.levelNamed(asked, parameters["user"])
}

// levelNamed returns a level by the value of readSetting.
func (g *Gateway) levelNamed(asked, role string) (level, error) {
	within, bounded := strings.CutPrefix(asked, "bounded:")
	switch {
	case asked == routing.LocalLevel, asked == routing.UnconfirmedLevel:
		return level{name: asked}, nil
	case asked == "linearizable":
		return level{name: asked, since: time.Now}, nil
	case asked == "own":
		last := g.writers.of(role)
		return level{name: asked, since: last.get}, nil
	case bounded:
		d, err := time.ParseDuration(within)
		if err == nil && d >= boundMin && d <= boundMax {
			return level{name: asked, bound: d, since: func() time.Time { return time.Now().Add(-d) }}, nil
		}
	}
	r := refusal.New(refusal.CodeInvalidValue, "invalid value for parameter %q: %q", routing.ReadSetting, asked)
	r.Hint = "It is unconfirmed, local, own, linearizable, or bounded: and a duration from 100ms to 24h, such as bounded:5s."
	return level{}, r
}

// writers remembers for each role when its sessions on listen.postgres last had an answer.
type writers struct {
	mu    sync.Mutex
	roles map[string]*moment
}

// rolesMax bounds the roles that are told apart. Further ones share one moment, and so may
// wait for each other's writes.
const rolesMax = 10_000

func (w *writers) of(role string) *moment {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.roles == nil {
		w.roles = make(map[string]*moment)
	}
	if len(w.roles) >= rolesMax && w.roles[role] == nil {
		role = ""
	}
	m := w.roles[role]
	if m == nil {
		m = &moment{}
		w.roles[role] = m
	}
	return m
}

// moment is a time that many goroutines write.
type moment struct{ nanoseconds atomic.Int64 }

var processStart = time.Now()

func (m *moment) set() { m.nanoseconds.Store(int64(time.Since(processStart))) }
func (m *moment) get() time.Time {
	return processStart.Add(time.Duration(m.nanoseconds.Load()))
}

// A request reaches its server only when that region's database is as new as the session's level demands. On
// listen.postgres the database may be behind in the shards that other regions lead.
// See docs/decisions/gateway.md#reads.

// reading is how new the data must be that a session sees. session.mu guards the last four fields.
type reading struct {
	gateway *Gateway
	ctx     context.Context
	chosen  bool // the session has begun with a level of its client, its role or its database

	crossing *crossing // nil: nothing is refused by its text, and its database cannot have shards

	level  level
	waited bool               // the session has had another level than local
	asks   bool               // the server is being asked for a setting
	stop   context.CancelFunc // ends the wait for newer data; nil: there is none
}

// askForLevel has the server know the setting, so that it can be asked for and RESET leads back to it. Without a value
// of the client, the server's region chooses one.
func (g *Gateway) askForLevel(parameters map[string]string) error {
	asked, named := pgwire.Setting(parameters, routing.ReadSetting)
	if named {
		if _, err := g.levelOf(parameters); err != nil {
			return err
		}
	}
	maps.DeleteFunc(parameters, func(name, _ string) bool { return strings.EqualFold(name, routing.ReadSetting) })
	parameters[routing.ReadSetting] = asked
	return nil
}

// beginReading gives a new session its level. Its later servers begin with the same, whatever becomes of the defaults.
func (g *Gateway) beginReading(s *session) error {
	parameters := maps.Clone(s.request.Parameters)
	chosen := cmp.Or(parameters[routing.ReadSetting], localserver.LevelIn(s.backend.Greeting))
	parameters[routing.ReadSetting] = cmp.Or(chosen, routing.LocalLevel)
	screened := !s.request.Writes && s.replicated && !g.apart(s)
	if screened {
		s.track.UseGuard(s.guard)
		s.track.UseScreen(screen{gateway: g, session: s})
		g.awaitSurvey(s.ctx, s.database)
	}
	level, err := g.levelOf(parameters)
	s.request.Parameters, s.reading = parameters, &reading{gateway: g, ctx: s.ctx, chosen: chosen != "", level: level, waited: level.since != nil}
	if s.request.Writes && s.database == g.first {
		s.track.UseGuard(s.guard)
	}
	if screened || s.request.Writes && s.database == g.first {
		s.reading.crossing = &crossing{serializable: bytes.Contains(s.backend.Greeting, localserver.SerializableMarker)}
	}
	return err
}

// setsLevel is tracker.Options.ChangesWatched.
func (d *database) setsLevel(calls *sqltext.Calls) bool {
	routines := d.routines.Load()
	return routines != nil && routines.SetsLevel(calls)
}

// choseLevel reports whether the session reads at a level of its own choice. The caller holds mu.
func (s *session) choseLevel() bool {
	return s.reading.chosen || s.reading.level.name != routing.LocalLevel || s.track.ChoseLevel()
}

// interrupt ends the wait for newer data, if there is one. The caller holds session.mu.
func (r *reading) interrupt() {
	if r != nil && r.stop != nil {
		r.stop()
		r.stop = nil
	}
}

// refresh reports whether the database of the session's server is new enough for what the client sends: PostgreSQL takes the
// snapshot of a statement afterwards. It waits for that until the client cancels or the server is given up, and ends the
// session if it waits in vain. The caller holds mu, which is free meanwhile.
func (s *session) refresh(p []byte) (fresh, waited bool) {
	r, b := s.reading, s.backend
	if s.track.Stale(p) && !s.learnLevel() || s.backend != b {
		return false, false
	}
	r.waited = r.waited || r.level.since != nil || r.level.name == routing.UnconfirmedLevel
	routing.ReadUnconfirmed(b.Conn, r.level.name == routing.UnconfirmedLevel)
	if !s.track.Runs(p) {
		return true, false
	}
	if asked := r.level; asked.since != nil && (!s.request.Writes || s.track.MayRead(p)) {
		if fresh, waited = s.catchUpSince(asked.since(), share{}, asked); !fresh || s.backend != b {
			return false, waited
		}
	}
	fresh, long := s.cross(p)
	return fresh, waited || long
}

// catchUpSince is refresh for a share of the database, which must show what was acknowledged before a time.
func (s *session) catchUpSince(since time.Time, part share, asked level) (fresh, waited bool) {
	g, b := s.reading.gateway, s.backend
	// A region that leads all shards only has to look at its leases. It must do so itself: this one may not know of an election yet.
	if s.request.Writes && g.leaders.LeadsAll(b.Region) && b.Demand(since) {
		return true, false
	}
	database := g.freshnessOf(b.Region, part)
	if asked.bound > 0 {
		database.keepWithin(asked.bound, g.stopped)
	}
	if database.shows(since) {
		return true, false
	}
	var err error
	if !s.outside(func(ctx context.Context) { err = database.await(ctx, since) }) {
		return false, true
	}
	if err != nil {
		s.endLocked(tooOld(b.Region, asked, err))
	}
	return err == nil, true
}

// outside runs a wait of the request without mu, and reports whether nothing has interrupted it.
func (s *session) outside(wait func(context.Context)) bool {
	if !s.flow.Waiting() || !s.flow.MayAsk(s.position()) { // it has cancelled meanwhile, or lost its server
		return false
	}
	r := s.reading
	ctx, stop := context.WithCancel(r.ctx)
	defer r.interrupt()
	r.stop = stop
	s.watchClient()
	s.mu.Unlock()
	wait(ctx)
	s.mu.Lock()
	return r.stop != nil
}

// tooOld ends a session whose request has waited in vain.
func tooOld(region string, asked level, err error) *refusal.Error {
	why := refusal.New(refusal.CodeCannotConnectNow, "terminating connection because region %s cannot show data that is new enough for %s = %s", region, routing.ReadSetting, asked.name)
	why.Detail, why.Hint = err.Error(), "Connect again later or to another region, or read with a larger bound."
	if asked.name == "" {
		why.Message = "terminating connection because region " + region + " cannot show the newest commits of another shard"
		why.Hint = "Connect again later. With quorate.read = local, a session reads other shards without waiting, and may miss commits."
	}
	return why
}

// awaitFresh is refresh for a request that the next leader is to get again.
func (s *session) awaitFresh(ctx context.Context, region string) error {
	if s.reading == nil {
		return nil
	}
	s.mu.Lock()
	since := s.reading.level.since
	if c := s.reading.crossing; c != nil && c.reached {
		since = time.Now
	}
	s.mu.Unlock()
	if since == nil {
		return nil
	}
	return s.reading.gateway.freshnessOf(region, share{}).await(ctx, since())
}

// learnLevel finds the level of a session that may have changed it, and reports whether it has. If it has not, the request
// must be admitted again. The caller holds mu, which is free meanwhile.
func (s *session) learnLevel() bool {
	r := s.reading
	if s.await(s.flow.LevelIsSettled); !s.flow.MayAsk(s.position()) {
		return false
	}
	name, used := r.level.name, s.track.Usage()
	switch {
	case s.track.Settled():
		rows, known := s.askServer("SHOW "+routing.ReadSetting, 1)
		if !known {
			return false
		}
		name = cmp.Or(rows[0][0], routing.LocalLevel) // the region of an earlier release leaves it empty
	case r.waited || used.Computed || slices.Contains(used.Names, routing.ReadSetting): // perhaps in the request that has failed
		name = "linearizable" // a failed transaction answers no question, and its end may bring any level back
	}
	if name != r.level.name {
		level, err := r.gateway.levelNamed(name, s.request.Parameters["user"])
		if why, refused := errors.AsType[*refusal.Error](err); refused {
			s.endLocked(why)
			return false
		}
		r.level = level
	}
	s.track.Refreshed()
	return true
}

// askServer runs a statement whose rows have so many columns. What the client has prepared stays, and SHOW takes no snapshot.
// Without an answer it returns when the session has ended or has another server, or when the client's request counts as cancelled.
// The caller holds mu, which is free meanwhile.
func (s *session) askServer(statement string, columns int) (rows [][]string, known bool) {
	b, q := s.backend, s.askLocked(s.ctx)
	s.reading.asks = true
	s.watchClient()
	run := script.RunOne
	if pgwire.IsReplication(s.request.Parameters) {
		run = script.Query
	}
	s.mu.Unlock()
	rows, reported, err := run(q, statement)
	cancelled := errors.Is(err, script.SQLState(refusal.CodeCancelled))
	if err == nil || cancelled {
		err = cmp.Or(s.tell(reported), err)
	}
	known = err == nil && len(rows) > 0 && !slices.ContainsFunc(rows, func(row []string) bool { return len(row) != columns })
	gone := s.keeping != nil && err != nil && !script.IsSQLState(err)
	if gone {
		b.Conn.Close() // down then recovers
		s.mu.Lock()
		s.await(func(flow.Position) bool { return s.flow.Ended() || s.silent == b })
		s.mu.Unlock()
	}
	q.end(known || gone || cancelled)
	s.mu.Lock()
	s.reading.asks = false
	s.wake()
	switch {
	case known:
		return rows, true
	case cancelled: // The cancel was meant for the client's request, and was on its way when that arrived.
		s.flow.Cancel()
		s.cancelledAt = time.Now()
	case gone:
		s.await(func(flow.Position) bool { return s.flow.HasOutlasted(s.backend != b) })
	default:
		s.endLocked(nil)
	}
	return nil, false
}
