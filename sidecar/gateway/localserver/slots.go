package localserver

import (
	"context"
	"errors"

	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/gateway/refusal"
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
	admission, err := slots.Admit(ctx, a.target.id, o.Parameters)
	if why, refused := errors.AsType[*replicationslots.DatabaseError](err); refused {
		r := refusal.New(refusal.CodeNotSupported, "%v", why)
		r.Hint = why.Hint
		return nil, r
	}
	if err != nil {
		r := refusal.New(refusal.CodeCannotConnectNow, "region %s cannot serve replication slots at the moment", h.region)
		r.Detail, r.Hint = err.Error(), "Try again later."
		return nil, r
	}
	return admission, nil
}
