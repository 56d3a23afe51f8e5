package main

import (
	"context"
	"fmt"
	"slices"

	"quorate/sidecar/admin"
	"quorate/sidecar/admin/adminpb"
	"quorate/sidecar/cluster"
	"quorate/sidecar/health"
)

// feedNotCopied says what is wrong with a region that onlyHolderOfFeed returns.
const feedNotCopied = "region %s has not copied the change feed's streams and consumers to another region yet"

// onlyHolderOfFeed returns the region that still has the streams from its time alone to itself. It is empty if no region
// says so; one that does not answer cannot copy them either.
func (c *recordClient) onlyHolderOfFeed(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*answerWait)
	defer cancel()
	status, err := adminpb.NewAdminClient(c.conns[c.at]).Status(ctx, &adminpb.StatusRequest{All: true})
	if err != nil {
		return "", fmt.Errorf("ask whether the change feed is copied: %w", err)
	}
	for _, region := range admin.StatusFromProto(status).Regions {
		if region.Problems.Has(health.FeedNotCopied) {
			return region.Name, nil
		}
	}
	return "", nil
}

// checkFeedStays refuses a removal that would take the only copy of the change feed along.
func (c *recordClient) checkFeedStays(ctx context.Context, r cluster.Recorded, removed []string) error {
	runsNATS := func(name string) bool { return r.Region(name) != nil && r.Region(name).Region().NATSRoute != "" }
	if !slices.ContainsFunc(removed, runsNATS) {
		return nil
	}
	holder, err := c.onlyHolderOfFeed(ctx)
	if holder != "" && slices.Contains(removed, holder) {
		return fmt.Errorf(feedNotCopied+": paxosctl status says why, and troubleshooting.md what to do about feed_not_copied", holder)
	}
	return err
}
