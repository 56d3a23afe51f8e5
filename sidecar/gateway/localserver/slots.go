package localserver

import (
	"context"
	"errors"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/replicationslots"
)

// ServeSlots gives the sessions of some roles the cluster's replication slots. Call it before Join.
func (h *Server) ServeSlots(s *replicationslots.Service) { h.slots.Store(s) }

// admitToSlots returns nil unless the session is to have the cluster's replication slots.
func (a *localAttempt) admitToSlots(ctx context.Context) (*replicationslots.Admission, error) {
	h, o := a.local, a.request
	slots := h.slots.Load()
	if slots == nil || !o.Writes || !a.target.replicated {
		return nil, nil
	}
	admission, err := slots.Admit(ctx, o.Parameters)
	if errors.As(err, new(*replicationslots.FurtherError)) {
		r := refusal.New(refusal.CodeNotSupported, "%v", err)
		r.Hint = "For a slot in this database, connect to listen.postgres_read of a region: it sends all changes, whichever region leads."
		return nil, r
	}
	if err != nil {
		r := refusal.New(refusal.CodeCannotConnectNow, "region %s cannot serve replication slots at the moment", h.region)
		r.Detail, r.Hint = err.Error(), "Try again later."
		return nil, r
	}
	return admission, nil
}
