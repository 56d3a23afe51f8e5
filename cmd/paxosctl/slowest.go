package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// slowestListed is how many commits trace --slowest lists.
const slowestListed = 10

// listSlowest prints the commits of a shard, or of all, whose clients have waited longest lately.
func listSlowest(cmd *cobra.Command, a *addressing, shard string, within time.Duration, asJSON bool) error {
	if within <= 0 {
		return coded(exitUsage, "--since must be a positive time, such as 10m")
	}
	request := &diagnosispb.SlowestRequest{WithinNs: int64(within), Limit: slowestListed, All: true, Shard: shard}
	reply, err := askDiagnosis(cmd, a, "list the slowest commits", func(ctx context.Context, client diagnosispb.DiagnosisClient) (*diagnosispb.SlowestReply, error) {
		return client.Slowest(ctx, request)
	})
	if err != nil {
		return err
	}
	v := admin.SlowestView{Commits: []admin.SlowCommitView{}, Unanswered: map[string]string{}, CoveredMS: inMilliseconds(within - time.Duration(reply.GetForgottenNs()))}
	for region, why := range reply.GetUnanswered() {
		v.Unanswered[region] = plain(why)
	}
	for _, c := range reply.GetCommits() {
		v.Commits = append(v.Commits, admin.SlowCommitView{
			Region: c.GetRegion(), Shard: c.GetShard(), Slot: c.GetEntry().GetSlot(), AgeMS: inMilliseconds(time.Duration(c.GetAgeNs())),
			TransactionView: diagnosis.TransactionViewOf(c.GetEntry()), Wait: diagnosis.WaitViewOf(c.GetWait()),
		})
	}
	if asJSON {
		return printJSON(cmd.OutOrStdout(), v)
	}
	return printSlowest(cmd.OutOrStdout(), v, within)
}

func printSlowest(w io.Writer, v admin.SlowestView, within time.Duration) error {
	rows := [][]string{{"      MS", "AGO", "REGION", "SHARD", "SLOT", "XID", "DATABASE", "ROWS", "BYTES", "MAIN CAUSE", "TRACE"}}
	for _, c := range v.Commits {
		cause := c.Wait.Cause
		if c.Wait.Region != "" {
			cause += " of " + c.Wait.Region
		}
		if c.Wait.Behind != nil {
			cause += fmt.Sprintf(" (xid %d)", c.Wait.Behind.Xid)
		}
		rows = append(rows, []string{
			fmt.Sprintf("%8.1f", c.Wait.MS), (time.Duration(c.AgeMS) * time.Millisecond).Round(time.Second).String(), c.Region, c.Shard,
			strconv.FormatUint(c.Slot, 10), strconv.FormatUint(c.Xid, 10), cmp.Or(printable(c.Database), "-"),
			strconv.FormatUint(uint64(c.Rows), 10), strconv.FormatUint(c.Bytes, 10), cmp.Or(cause, "-"), cmp.Or(c.TraceID, "-"),
		})
	}
	if len(v.Commits) == 0 {
		fmt.Fprintf(w, "No region that answers remembers a commit of the last %v.\n", within)
	} else if err := printTable(w, rows); err != nil {
		return err
	}
	printCauses(w, v.Commits)
	if v.CoveredMS < inMilliseconds(within) {
		covered := (time.Duration(v.CoveredMS) * time.Millisecond).Truncate(100 * time.Millisecond)
		fmt.Fprintf(w, "The list is complete only for the last %v of %v, because a region has restarted or has forgotten older commits.\n", covered, within)
	}
	for _, region := range slices.Sorted(maps.Keys(v.Unanswered)) {
		if _, err := fmt.Fprintf(w, "%s: its commits are missing; %s\n", region, printable(oneLine.Replace(v.Unanswered[region]))); err != nil {
			return err
		}
	}
	return nil
}

// printCauses says once what each cause in the list means.
func printCauses(w io.Writer, commits []admin.SlowCommitView) {
	meanings := map[string]string{}
	for _, c := range commits {
		if c.Wait.Description != "" {
			meanings[c.Wait.Cause] = c.Wait.Description
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(meanings)) {
		fmt.Fprintf(w, "%s: %s\n", cause, meanings[cause])
	}
}
