package cluster

import (
	"context"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/status/fanout"
)

// AskReleases returns the answers of those regions that give one, also if their release is too old for anything else.
func (r *Regions) AskReleases(ctx context.Context, regions []string, clusterID uint64) (replies []*sidecarpb.RegionReply) {
	for _, a := range fanout.Ask(ctx, regions, upgrade.AnswerWithin, func(ctx context.Context, region string) (*sidecarpb.RegionReply, error) {
		return r.ask(ctx, region, clusterID)
	}).All {
		if a.Err == nil {
			replies = append(replies, a.Value)
		}
	}
	return replies
}

// TooOld names the regions whose last answer came from a release that cannot work with this one, with the remedy.
func (r *Regions) TooOld() (refusals []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, region := range r.cfg.Others() {
		if refusal := r.tooOld[region]; refusal != "" {
			refusals = append(refusals, refusal)
		}
	}
	return refusals
}
