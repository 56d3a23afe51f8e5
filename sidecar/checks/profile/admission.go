package profile

import (
	"context"
	"errors"

	"quorate/sidecar/postgres/admission"
)

// admitsOthers also has the gateway's copy of the rules renewed, so that it does not wait for the next login.
func (k *Keeper) admitsOthers(ctx context.Context) (*bool, error) {
	if k.cfg.Rules == nil {
		return nil, nil
	}
	rules, err := k.cfg.Rules(ctx)
	if _, unknown := errors.AsType[*admission.UnknownError](err); unknown {
		return new(false), nil // the gateway admits nobody then
	}
	if err != nil {
		return nil, err
	}
	return new(rules.AdmitsOthers()), nil
}

// AdmitsNoOthers reports whether this region's pg_hba.conf is known to admit no other machine, while that of a leader does.
func (k *Keeper) AdmitsNoOthers(leader string) bool {
	here := k.profile(k.cfg.Region)
	return here != nil && here.AdmitsOthers != nil && !here.GetAdmitsOthers() && k.profile(leader).GetAdmitsOthers()
}
