package gateway

import (
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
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
