package localserver

import (
	"context"
	"time"

	"quorate/sidecar/checks/doubt"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
)

// doubtWithin is how long a log-in for reading waits until this region knows that its commits are effective.
const doubtWithin = 10 * time.Second

// Doubt returns the State by which the region has this gateway hold answers back.
func (h *Server) Doubt() *doubt.State { return h.earlyCommits.Doubt() }

// beyondDoubt refuses a client whose answers would be held back, so that its driver tries another region.
func (h *Server) beyondDoubt(ctx context.Context, parameters map[string]string) error {
	if level, _ := pgwire.Setting(parameters, routing.ReadSetting); level == routing.UnconfirmedLevel {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, doubtWithin)
	defer cancel()
	if h.earlyCommits.Doubt().View().Await(ctx) == nil {
		return nil
	}
	r := refusal.New(refusal.CodeCannotConnectNow, "region %s cannot be read at the moment: it has led, and may show commits that no majority has", h.region)
	r.Hint = refusal.ElsewhereOrLater
	return r
}
