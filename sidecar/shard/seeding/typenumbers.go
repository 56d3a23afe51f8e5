package seeding

import (
	"cmp"
	"context"
	"slices"

	"quorate/paxosgroup"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/fanout"
)

// ImageSources returns Sources with those last whose types have other OIDs than the leader's. An
// image brings the OIDs of its source, and applications know those of the leader. Two neighbours
// that always seeded each other would never get these.
func (s *Seeder) ImageSources(ctx context.Context, above paxosgroup.Slot) []string {
	regions := s.Sources(ctx, above)
	if len(regions) < 2 {
		return regions
	}
	reports := fanout.Ask(ctx, regions, fanout.OwnLimit, func(ctx context.Context, region string) (*diagnosispb.Report, error) {
		conn, err := s.Peers.Conn(region)
		if err != nil {
			return diagnosis.Unexamined(region, err), err
		}
		return diagnosis.Region(ctx, region, conn, diagnosis.GlanceWithin), nil
	})
	differing := diagnosis.OtherTypeNumbers(reports.Values())
	slices.SortStableFunc(regions, func(a, b string) int { return cmp.Compare(min(len(differing[a]), 1), min(len(differing[b]), 1)) })
	return regions
}
