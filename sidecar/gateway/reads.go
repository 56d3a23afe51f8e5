package gateway

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/pgwire"
)

const (
	// boundMin is the smallest staleness that can be asked for. Below it every statement
	// would ask the other regions anyway.
	boundMin = 100 * time.Millisecond
	boundMax = 24 * time.Hour
)

// level is how new the data must be that a statement reads.
type level struct {
	name  string
	since func() time.Time // of the statement that arrives now; nil: anything will do
}

// levelOf returns the level that a start-up packet asks for.
func (g *Gateway) levelOf(parameters map[string]string) (level, error) {
	asked, ok := pgwire.Setting(parameters, routing.ReadSetting)
	if !ok {
		asked = "local"
	}
	return g.levelNamed(asked, parameters["user"])
}

// levelNamed returns a level by the value of readSetting.
func (g *Gateway) levelNamed(asked, role string) (level, error) {
	within, bounded := strings.CutPrefix(asked, "bounded:")
	switch {
	case asked == "local", asked == routing.UnconfirmedLevel:
		return level{name: asked}, nil
	case asked == "linearizable":
		return level{name: asked, since: time.Now}, nil
	case asked == "own":
		last := g.writers.of(role)
		return level{name: asked, since: last.get}, nil
	case bounded:
		d, err := time.ParseDuration(within)
		if err == nil && d >= boundMin && d <= boundMax {
			return level{name: asked, since: func() time.Time { return time.Now().Add(-d) }}, nil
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

// reading is how new the data must be that a session on listen.postgres_read sees.
type reading struct {
	ctx     context.Context
	level   level
	waited  bool // the session has had another level than local
	levelOf func(name string) (level, error)
	new     *freshness

	stop context.CancelFunc // ends the wait for newer data; nil: there is none. session.mu guards it
}

// interrupt ends the wait for newer data, if the session is one that reads. The caller holds session.mu.
func (r *reading) interrupt() {
	if r != nil && r.stop != nil {
		r.stop()
	}
}

// refresh reports whether this region's database is new enough for what the client sends: PostgreSQL takes the snapshot
// of a statement afterwards. It waits for that until the client cancels, and ends the session if it waits in vain. The
// caller holds mu, which is free meanwhile.
func (s *session) refresh(p []byte) (fresh, waited bool) {
	r, begins := s.reading, s.track.Runs(p)
	if s.track.Stale(p) {
		s.await(s.flow.LevelIsSettled)
		asks := s.track.Settled() && !s.flow.Ended()
		s.mu.Unlock()
		level, err := s.currentLevel(asks)
		s.mu.Lock()
		if err != nil {
			why, _ := errors.AsType[*refusal.Error](err) // nil: the server is lost
			s.endLocked(why)
			return false, false
		}
		r.level = level
		s.track.Refreshed()
	}
	r.waited = r.waited || r.level.since != nil || r.level.name == routing.UnconfirmedLevel
	s.backend.ReadUnconfirmed(r.level.name == routing.UnconfirmedLevel)
	if !begins || r.level.since == nil {
		return true, false
	}
	since := r.level.since()
	if r.new.shows(since) {
		return true, false
	}
	if !s.flow.Waiting() { // it has cancelled meanwhile
		return false, false
	}
	ctx, stop := context.WithCancel(r.ctx)
	defer stop()
	r.stop = stop
	s.mu.Unlock()
	tooOld := r.new.await(ctx, since)
	s.mu.Lock()
	r.stop = nil
	if tooOld != nil && s.flow.Waiting() {
		why := refusal.New(refusal.CodeCannotConnectNow, "terminating connection because this region cannot show data that is new enough for %s = %s", routing.ReadSetting, r.level.name)
		why.Detail = tooOld.Error()
		why.Hint = "Connect to another region, or read with a larger bound."
		s.endLocked(why)
	}
	return tooOld == nil, true
}

// currentLevel returns the level of a session that may have changed it. asks says that the server can tell.
func (s *session) currentLevel(asks bool) (level, error) {
	r := s.reading
	name := r.level.name
	if asks {
		var err error
		if name, err = s.show(routing.ReadSetting); err != nil {
			return level{}, err
		}
	} else if r.waited || s.namesLevel() {
		name = "linearizable" // a failed transaction answers no question, and its end may bring any level back
	}
	if name == r.level.name {
		return r.level, nil
	}
	return r.levelOf(name)
}

// namesLevel reports whether the client may have set the level by a statement of its own, perhaps in
// the request that failed.
func (s *session) namesLevel() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.track.Usage()
	return slices.Contains(u.Names, routing.ReadSetting) || u.Computed
}

// show asks the server for a setting. What the client has prepared stays, and its
// transaction gets no snapshot yet.
func (s *session) show(setting string) (string, error) {
	s.mu.Lock()
	s.await(s.flow.MayAsk) // a notification may have begun to arrive
	q := s.askLocked(s.ctx)
	s.mu.Unlock()
	var request script.Script
	request.Run("SHOW " + setting)
	rows, reported, err := request.Send(q)
	if err == nil {
		err = s.tell(reported)
	}
	if q.end(err == nil); err != nil || len(rows) != 1 || len(rows[0]) != 1 {
		return "", errors.Join(pgwire.ErrMalformed, err)
	}
	return rows[0][0], nil
}
