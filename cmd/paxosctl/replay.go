package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

func replayCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "replay",
		Short: "Show what a region could not apply, and resume its replay",
		Long: `Show the log entries that a region's database refused, and resume replay where it has
stopped.

A region recovers by itself: it loads an image of another region that has applied the
entry. Use these commands if replay.heal is off, or if that does not help.`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(
		replayListCommand(a),
		mendCommand(a, "repair", "Restore the entry's rows from another region", `Copy the current version of the rows that the entry changes from another region, and
resume replay after the entry. This needs a primary key and an unchanged schema. Other
rows of the table are not touched: paxosctl verify compares them.`),
		mendCommand(a, "seed", "Replace the database by an image of another region", `Load an image of another region beside the database, and replace the database when the
image is complete. Reads go on until then. It works whether or not replay has stopped,
but not on the region that leads. It needs disk space for a second copy of the database.`),
		skipCommand(a),
	)
	return cmd
}

func replayListCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the entries that could not be applied, and how each was resolved",
		Long: `List the entries that a region could not apply to its database, the newest last: slot
and transaction, the statement or the row, what was expected and what was found, and
how it was resolved. String constants in statements are left out.`,
		Example: "  paxosctl replay list\n  paxosctl replay list -o json | jq '.[] | select(.ended | not)'",
		Args:    usage(cobra.NoArgs),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		endpoints, err := a.endpoints(cmd)
		if err != nil {
			return err
		}
		answers := askOver(cmd.Context(), endpoints, all, func(ctx context.Context, conn *grpc.ClientConn) (*adminpb.StopsResponse, error) {
			return adminpb.NewReplayClient(conn).Stops(ctx, &adminpb.StopsRequest{})
		})
		if !first(answers) {
			return unreachable(answers)
		}
		stops := []admin.StopView{}
		for _, answer := range answers {
			for _, s := range answer.value.GetStops() {
				stops = append(stops, admin.StopViewOf(answer.value.GetRegion(), s))
			}
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), stops)
		}
		var asked []string
		for _, answer := range answers {
			if answer.err == nil {
				asked = append(asked, answer.value.GetRegion())
			}
		}
		for i := range stops {
			stops[i].Aid = again(cmd, stops[i].Aid)
		}
		return printStops(cmd.OutOrStdout(), stops, asked)
	}
	return cmd
}

// printStops names the regions that were asked if none of them has anything to tell.
func printStops(w io.Writer, stops []admin.StopView, asked []string) error {
	if len(stops) == 0 {
		_, err := fmt.Fprintln(w, "no entry was refused in the regions asked:", strings.Join(asked, ", "))
		return err
	}
	for _, s := range stops {
		state := "STOPPED HERE"
		if s.Ended != nil {
			state = s.How + " " + s.Ended.Local().Format(time.DateTime)
			if s.From != "" {
				state += ", from region " + s.From
			}
		}
		of := ""
		if s.Shard != "" {
			of = " of shard " + s.Shard
		}
		if _, err := fmt.Fprintf(w, "%s: slot %d%s, transaction %d of region %s: %s\n", s.Region, s.Slot, of, s.Transaction, s.Origin, state); err != nil {
			return err
		}
		for _, line := range [][2]string{
			{"statement", s.Statement}, {"table", s.Table}, {"row", s.Key}, {"expected", s.Expected}, {"found", s.Found}, {"problem", s.Problem}, {"now", s.Aid},
		} {
			if line[1] != "" {
				fmt.Fprintf(w, "  %-10s %s\n", line[0], line[1])
			}
		}
	}
	return nil
}

// mendCommand returns a command that resumes a region's replay with one method.
func mendCommand(a *addressing, how, short, long string) *cobra.Command {
	cmd := &cobra.Command{
		Use:     how + " --region REGION",
		Short:   short,
		Long:    long,
		Example: "  paxosctl replay " + how + " --region r2",
		Args:    usage(cobra.NoArgs),
	}
	region, timeout := mendFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return mend(cmd, a, *timeout, &adminpb.MendRequest{Region: *region, How: how})
	}
	return cmd
}

func skipCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "skip --region REGION --slot SLOT --accept-difference",
		Short: "Skip the entry for good",
		Long: `Skip the entry at which a region's replay has stopped. Its database then differs from
the others, and later entries may fail because of that. This is recorded, and shown by
paxosctl status until the region is re-seeded.

Use it only if no region is left that has applied the entry.`,
		Example: "  paxosctl replay skip --region r2 --slot 8812 --accept-difference",
		Args:    usage(cobra.NoArgs),
	}
	region, timeout := mendFlags(cmd)
	slot := cmd.Flags().Uint64("slot", 0, "`slot` of the entry, as printed by paxosctl replay list")
	accept := cmd.Flags().Bool("accept-difference", false, "accept that this region differs from the others")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case *slot == 0:
			return coded(exitUsage, "--slot is missing: which entry? See paxosctl replay list")
		case !*accept:
			return coded(exitUsage, "without the entry region %s differs from the others: add --accept-difference to accept that, or use paxosctl replay seed", *region)
		}
		return mend(cmd, a, *timeout, &adminpb.MendRequest{Region: *region, How: "skip", Slot: *slot})
	}
	return cmd
}

func mendFlags(cmd *cobra.Command) (region *string, timeout *time.Duration) {
	addReasonFlag(cmd)
	return cmd.Flags().String("region", "", "`region` whose replay has stopped"), cmd.Flags().Duration("timeout", time.Minute, "how long to wait")
}

// mend asks the sidecar of the region itself. Another region's sidecar refuses, and
// says which one to ask.
func mend(cmd *cobra.Command, a *addressing, timeout time.Duration, r *adminpb.MendRequest) error {
	if r.Region == "" {
		return coded(exitUsage, "--region is missing: which region's replay?")
	}
	if err := a.checkRegion(cmd, r.Region); err != nil {
		return err
	}
	conn, err := a.dialLeader(cmd, r.Region)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	reply, err := adminpb.NewReplayClient(conn).Mend(ctx, r)
	if err != nil {
		return fromRPC("mend replay in region "+r.Region, err)
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), reply.GetDone())
	return err
}
