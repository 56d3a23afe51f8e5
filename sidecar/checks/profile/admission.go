package profile

import (
	"context"
	"errors"

	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/postgres/admission"
)

// addRules also has the gateway's copy of the rules renewed, so that it does not wait for the next login.
func (k *Keeper) addRules(ctx context.Context, p *profilepb.Profile) error {
	if k.cfg.Rules == nil {
		return nil
	}
	rules, err := k.cfg.Rules(ctx)
	if _, unknown := errors.AsType[*admission.UnknownError](err); unknown {
		p.AdmitsOthers = new(false) // the gateway admits nobody then
		return nil
	}
	if err == nil {
		p.AdmitsOthers, p.Authorities = new(rules.AdmitsOthers()), rules.Authority.Names()
	}
	return err
}

// Authorities returns the subjects of the CAs whose clients the other regions' servers accept, as far as they answer.
func (k *Keeper) Authorities() (names [][]byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for region, p := range k.profiles {
		if region != k.cfg.Region {
			names = append(names, p.GetAuthorities()...)
		}
	}
	return names
}

// AdmitsNoOthers reports whether this region's pg_hba.conf is known to admit no other machine, while that of a leader does.
func (k *Keeper) AdmitsNoOthers(leader string) bool {
	here := k.profile(k.cfg.Region)
	return here != nil && here.AdmitsOthers != nil && !here.GetAdmitsOthers() && k.profile(leader).GetAdmitsOthers()
}
