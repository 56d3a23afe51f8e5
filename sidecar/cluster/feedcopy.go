package cluster

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/health"
)

// FeedNotCopied says of a region that it has the problem health.FeedNotCopied.
const FeedNotCopied = "region %s has not copied the change feed's streams and consumers to another region yet"

// feedLeavers returns the members whose NATS servers end with a new record: they are removed, get new machines,
// or become witnesses without a server. Each region's own file says whether it runs one. So where the cluster
// has recorded routes, others may run one although this region's feed is off or external.
func feedLeavers(cfg *config.Config, now paxosgroup.Membership, replaced []paxosgroup.Member, record *config.Record) []paxosgroup.Member {
	routed := cfg.Record() != nil && slices.ContainsFunc(cfg.Record().Regions, func(r config.RecordedRegion) bool { return r.NATSRoute != "" })
	if !routed && cfg.FeedServers() == nil {
		return nil
	}
	serves := func(cfg *config.Config, region string) bool {
		return cfg.Record().Stays(region) && slices.ContainsFunc(cfg.PossibleFeedServers(), func(r config.Region) bool { return r.Name == region })
	}
	next := cfg.With(record)
	next.Regions = slices.DeleteFunc(next.Regions, func(r config.Region) bool { return !record.Stays(r.Name) })
	return slices.DeleteFunc(slices.Clone(now.Members), func(m paxosgroup.Member) bool {
		return !serves(cfg, m.Region) || serves(next, m.Region) && !slices.Contains(replaced, m)
	})
}

// checkFeedStays refuses a change if one of the leaving members would take the only copy of the change feed along.
func (r *Records) checkFeedStays(ctx context.Context, now paxosgroup.Membership, leaving []paxosgroup.Member, roll *rollCall) (warnings []string, _ error) {
	c := r.members
	answers := roll.answersIn(0)
	if slices.ContainsFunc(leaving, func(m paxosgroup.Member) bool { return !answers(m) }) {
		roll.again(ctx)
	}
	return judgeFeedLeavers(now, leaving, answers, func(region string) bool {
		if region == c.cfg.Region {
			return r.region.Status().Problems.Has(health.FeedNotCopied)
		}
		return c.main.Peers.Heard(region).Problems.Has(health.FeedNotCopied)
	})
}

// judgeFeedLeavers decides by what each region last said. A silent one may go, because a lost region must be removable.
// But if the others are no quorum, the change would be chosen just when it returns, so it is asked then.
func judgeFeedLeavers(now paxosgroup.Membership, leaving []paxosgroup.Member, answers func(paxosgroup.Member) bool, hasOnlyCopy func(region string) bool) (warnings []string, _ error) {
	choosable := now.HasPhase2(func(id paxosgroup.ReplicaID) bool {
		m, _ := now.Member(id)
		return answers(m)
	})
	for _, m := range leaving {
		switch {
		case !answers(m) && !choosable:
			return nil, status.Errorf(codes.Aborted, "region %s does not answer, and the others are no quorum without it: see paxosctl status", m.Region)
		case !hasOnlyCopy(m.Region):
		case answers(m):
			return nil, fmt.Errorf(FeedNotCopied+": paxosctl status says why, and troubleshooting.md what to do about %s", m.Region, health.FeedNotCopied)
		default:
			warnings = append(warnings, fmt.Sprintf("warning: "+FeedNotCopied+", and does not answer: they are lost with it", m.Region))
		}
	}
	return warnings, nil
}
