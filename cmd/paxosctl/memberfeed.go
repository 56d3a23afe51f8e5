package main

import (
	"context"
	"fmt"
	"io"

	"quorate/sidecar/cluster"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/health"
)

// warnOfUncopiedFeed names a region that still has the streams from its time alone to itself.
func (c *recordClient) warnOfUncopiedFeed(ctx context.Context, w io.Writer) {
	ctx, cancel := context.WithTimeout(ctx, 3*answerWait)
	defer cancel()
	status, err := adminpb.NewAdminClient(c.conns[c.at]).Status(ctx, &adminpb.StatusRequest{All: true})
	if err != nil {
		return // the regions have joined all the same, and HEALTH has the problem too
	}
	for _, region := range admin.StatusFromProto(status).Regions {
		if region.Problems.Has(health.FeedNotCopied) {
			fmt.Fprintf(w, "warning: "+cluster.FeedNotCopied+": keep it as the leader, and see paxosctl status\n", region.Name)
		}
	}
}
