package localserver

import (
	"context"
	"errors"
	"sync"
	"time"

	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/hba"
)

const (
	// rehearseEvery is the interval at which the same login is looked at again, and rehearsalsMax how many different
	// ones are within that time.
	rehearseEvery = time.Minute
	rehearsalsMax = 200
)

// rehearsals has the logins that were compared with pg_hba.conf lately, while it is not enforced.
type rehearsals struct {
	mu    sync.Mutex
	since time.Time
	seen  map[rehearsal]bool
}

type rehearsal struct {
	client hba.Client
	loaded int64 // the server's last reload
}

// due reports whether a login is to be looked at.
func (r *rehearsals) due(one rehearsal) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.since) > rehearseEvery {
		r.since, r.seen = time.Now(), map[rehearsal]bool{}
	}
	if r.seen[one] || len(r.seen) >= rehearsalsMax {
		return false
	}
	r.seen[one] = true
	return true
}

// rehearse logs what enforce_pg_hba would do to a client that has logged in. The client does not wait for that.
func (a *localAttempt) rehearse(ctx context.Context) {
	h, o, loaded := a.local, a.request, a.password.Loaded
	c := asking(hba.Client{Address: o.Client.Address.Addr(), TLS: o.Client.TLS}, o.Parameters)
	if !c.Address.IsValid() || !h.rehearsals.due(rehearsal{c, loaded.UnixMicro()}) {
		return
	}
	go func() {
		_, line, err := h.decide(context.WithoutCancel(ctx), o, loaded)
		_, refused := errors.AsType[*admission.Refusal](err)
		_, unknown := errors.AsType[*admission.UnknownError](err)
		who := h.log.With("role", c.Role, "database", c.Database, "address", c.Address, "gateway", o.Client.Gateway)
		switch {
		case refused || unknown:
			who.Warn("enforce_pg_hba would refuse this login", "reason", err)
		case err == nil && !line.Method.TakesSCRAM():
			who.Warn("enforce_pg_hba would check this login by another method", "method", line.Method, "line", line.Place)
		}
	}()
}
