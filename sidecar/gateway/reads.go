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
	"quorate/sidecar/gateway/tracker"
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
}

// refresh returns when this region's database is new enough for what the client sends:
// PostgreSQL takes the snapshot of a statement afterwards.
func (s *session) refresh(p []byte) error {
	r := s.reading
	s.mu.Lock()
	t := s.track
	begins, stale := t.Runs(p), t.Stale(p)
	for stale && (t.Answering() || s.flow.Delivering() || t.Status() != tracker.Failed && !t.Due() && !t.Quiet()) && !s.flow.Ended() {
		s.changed.Wait()
	}
	asks, level := stale && t.Settled() && !s.flow.Ended(), r.level
	s.mu.Unlock()
	name := level.name
	if asks {
		var err error
		if name, err = s.show(routing.ReadSetting); err != nil {
			return err
		}
	} else if stale && (r.waited || s.namesLevel()) {
		name = "linearizable" // a failed transaction answers no question, and its end may bring any level back
	}
	if name != level.name {
		var err error
		if level, err = r.levelOf(name); err != nil {
			return err
		}
	}
	s.mu.Lock()
	r.level, r.waited = level, r.waited || level.since != nil || level.name == routing.UnconfirmedLevel
	s.backend.ReadUnconfirmed(level.name == routing.UnconfirmedLevel)
	if stale {
		t.Refreshed()
	}
	s.mu.Unlock()
	if !begins || r.level.since == nil {
		return nil
	}
	tooOld := r.new.await(r.ctx, r.level.since())
	if tooOld == nil {
		return nil
	}
	why := refusal.New(refusal.CodeCannotConnectNow, "terminating connection because this region cannot show data that is new enough for %s = %s", routing.ReadSetting, r.level.name)
	why.Detail = tooOld.Error()
	why.Hint = "Connect to another region, or read with a larger bound."
	return why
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
	for !s.track.Quiet() && !s.flow.Ended() { // a notification may have begun to arrive
		s.changed.Wait()
	}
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
