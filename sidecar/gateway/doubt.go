package gateway

import (
	"context"
	"time"

	"quorate/sidecar/doubt"
	"quorate/sidecar/pgwire"
)

// doubtWithin is how long a log-in for reading waits until this region knows that its commits are effective.
const doubtWithin = 10 * time.Second

// Doubt returns the State by which the region has this gateway hold answers back.
func (g *Gateway) Doubt() *doubt.State { return g.local.earlyCommits.Doubt() }

// beyondDoubt refuses a client whose answers would be held back, so that its driver tries another region.
func (h *localServer) beyondDoubt(ctx context.Context, parameters map[string]string) error {
	if level, _ := pgwire.Setting(parameters, readSetting); level == unconfirmedLevel {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, doubtWithin)
	defer cancel()
	if h.earlyCommits.Doubt().View().Await(ctx) == nil {
		return nil
	}
	r := refuse(codeCannotConnectNow, "region %s cannot be read at the moment: it has led, and may show commits that no majority has", h.region)
	r.hint = elsewhereOrLater
	return r
}
