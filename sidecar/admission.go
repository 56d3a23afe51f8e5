package sidecar

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// admissionEvery is the interval at which a region compares itself with a leader that may be a new one.
const admissionEvery = 5 * time.Second

// watchAdmission counts this region as at risk while it would refuse all applications on other machines if it led.
// HEALTH also names a region that does not enforce the rules, or does not know them. After each reload it has the
// rules read at once, before an edit can hide what the server has loaded.
func (p *process) watchAdmission(ctx context.Context, parts *parts) error {
	closed := func() (leader string, is bool) {
		now, leader := p.cfg.Current(), parts.main.TermRegion()
		return leader, now.EnforcePgHBA && now.Own().Kind != config.KindLearner && p.profiles.AdmitsNoOthers(leader)
	}
	parts.region.Health().AddSource(func(_ string, _ time.Time, r *health.Report) {
		if now := p.cfg.Current(); !now.EnforcePgHBA {
			if now.Own().HasDatabase() {
				r.Add(health.HBANotEnforced, health.Of("enforce_pg_hba is off, so a role's password is enough from any address", turnOn(now)))
			}
		} else if err := p.gateway.Local().UnknownRules(); err != nil {
			r.Add(health.ServerAtRisk, health.Of(fmt.Sprintf("this region refuses every client of the gateways, because %v", err),
				"SELECT pg_reload_conf(); -- after you have corrected pg_hba.conf, if it has an error"))
		} else if files := p.gateway.Local().DoubtfulRules(); len(files) > 0 {
			r.Add(health.ServerAtRisk, health.Of(
				fmt.Sprintf("until the next reload the gateway admits only whom both the older rules and the present ones admit, because %s changed after the last reload and before the sidecar could read it",
					strings.Join(files, " and ")),
				"SELECT pg_reload_conf(); -- after you have finished all changes to these files, also of their owner and mode"))
		} else if leader, is := closed(); is {
			r.Add(health.ServerAtRisk, health.Of(
				fmt.Sprintf("the pg_hba.conf in force here admits no other machine, and that of the leader %s does: applications would be refused if this region led", leader),
				fmt.Sprintf("SELECT pg_reload_conf(); -- after you have copied the lines for your applications from pg_hba.conf of region %s", leader)))
		}
	})
	for {
		profiles, settings := p.profiles.Changed(), p.cfg.Changed()
		_, is := closed()
		parts.region.Shards().SetAdmitsNoOthers(is)
		select {
		case <-ctx.Done():
			return nil
		case <-parts.region.Reloaded():
			p.renewRules(ctx)
		case <-profiles:
		case <-settings:
		case <-tick.After(admissionEvery):
		}
	}
}

// turnOn is the command that turns enforce_pg_hba on.
func turnOn(cfg *config.Config) string {
	const after = "after you have added lines for your applications to pg_hba.conf in every region, and reloaded the servers"
	if cfg.Record() != nil {
		return "paxosctl cluster set enforce_pg_hba=true # " + after
	}
	return fixes.EditConfig.Text("write enforce_pg_hba: true and restart the sidecar, " + after)
}

// checkEnforcing refuses enforce_pg_hba if this region, which leads, is known to refuse every client with it.
func (p *process) checkEnforcing(ctx context.Context) (warnings []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, admissionEvery)
	defer cancel()
	rules, err := p.gateway.Local().Rules(ctx)
	refusal := "with enforce_pg_hba the leader " + p.cfg.Region + " would refuse every client of the gateways, because "
	switch _, unknown := errors.AsType[*admission.UnknownError](err); {
	case unknown:
		return nil, fmt.Errorf("%s%w. Correct the file if it has an error, reload that server, and repeat the command", refusal, err)
	case err != nil:
		return []string{fmt.Sprintf("warning: the pg_hba.conf of the leader %s could not be checked: %v", p.cfg.Region, err)}, nil
	case !rules.AdmitsAny():
		return nil, errors.New(refusal + "no line of its pg_hba.conf admits one. Add lines for your applications in every region, reload the servers, and repeat the command")
	case !rules.AdmitsOthers():
		return []string{fmt.Sprintf("warning: the pg_hba.conf of the leader %s admits no other machine", p.cfg.Region)}, nil
	}
	return nil, nil
}

func (p *process) renewRules(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, admissionEvery)
	defer cancel()
	if _, err := p.gateway.Local().Rules(ctx); err != nil { // The next login and the reading of the profile try again.
		p.log.Debug("cannot renew the copy of pg_hba.conf", "err", err)
	}
}

// linesToShare returns the lines of pg_hba.conf and of pg_ident.conf that a new region needs.
func (p *process) linesToShare(ctx context.Context) (hba, ident []string) {
	if !p.cfg.Current().EnforcePgHBA {
		return nil, nil
	}
	rules, err := p.gateway.Local().Rules(ctx)
	if err != nil {
		return nil, nil // HEALTH names the new region if it admits no other machine
	}
	return rules.Shared()
}
