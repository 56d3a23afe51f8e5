package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis"
)

func memberCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "member",
		Aliases: []string{"members"},
		Short:   "Add, replace, drain or remove regions",
		Long: `Show and change the members of the cluster, their kinds (voter, witness, learner,
gateway) and the sizes of the quorums.

A cluster that quorate init has made keeps its members in a cluster record, which these
commands change. A cluster without a record takes only list, check, await and apply:
there, edit region.yaml in every region, restart the sidecars one after the other, and run
paxosctl member apply.`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(memberListCommand(a), memberCheckCommand(a), memberAwaitCommand(a), memberApplyCommand(a))
	cmd.AddCommand(memberAddCommand(a), memberRemoveCommand(a), memberReplaceCommand(a), memberSetCommand(a), memberDrainCommand(a), memberUndrainCommand(a))
	return cmd
}

func memberListCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the members and the quorums in force",
		Long:    "List the members and the quorums in force.",
		Example: "  paxosctl member list\n  paxosctl member list -o json",
		Args:    usage(cobra.NoArgs),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		v, err := a.view(cmd, all)
		if err != nil {
			return err
		}
		m := admin.MembersView{Phase1Quorum: v.Phase1, Phase2Quorum: v.Phase2, DurabilityRegions: v.DurabilityRegions}
		rows := [][]string{{"REGION", "REPLICA", "KIND", "HEALTH"}}
		for _, r := range v.Regions {
			// A region that was removed does not know that, and goes on naming a kind.
			if len(v.Members) > 0 && !slices.ContainsFunc(v.Members, func(m admin.Member) bool { return m.ReplicaID == r.ReplicaID }) {
				r.Kind = ""
			}
			m.Members = append(m.Members, admin.MemberView{Region: r.Name, ReplicaID: r.ReplicaID, Kind: r.Kind, Reachable: r.Reachable, Healthy: r.Healthy})
			health := r.Health
			if !r.Reachable {
				health = silence(r)
			}
			rows = append(rows, []string{r.Name, strconv.FormatUint(uint64(r.ReplicaID), 10), dash(r.Kind), health})
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), m)
		}
		if _, err := fmt.Fprintf(cmd.OutOrStdout(), "%s: phase 1 (electing a leader) %d, phase 2 (committing) %d; %d may be lost for good\n\n",
			diagnosis.Counted(v.Voters, "voting region"), m.Phase1Quorum, m.Phase2Quorum, m.DurabilityRegions); err != nil {
			return err
		}
		return printTable(cmd.OutOrStdout(), rows)
	}
	return cmd
}

func memberApplyCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply",
		Short: "Apply the membership in the leader's region.yaml",
		Long: `Apply the membership in the leader's region.yaml: kinds, regions that are no longer
listed, and quorums, all in one change. During the change every decision needs both the
old and the new quorum, so that it can be interrupted safely. A leader that may no longer
lead hands leadership over first. New regions are not added here: a new region joins when
its sidecar starts.`,
		Example: "  paxosctl member apply --dry-run\n  paxosctl member apply",
		Args:    usage(cobra.NoArgs),
	}
	addReasonFlag(cmd)
	dryRun := cmd.Flags().Bool("dry-run", false, "only print what would change")
	timeout := cmd.Flags().Duration("timeout", 30*time.Second, "how long to wait")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		v, err := a.view(cmd, leaderKnown)
		if err != nil {
			return err
		}
		if v.Leader == "" {
			return coded(exitNoLeader, "no region leads at the moment, so that the membership cannot be changed: see paxosctl status")
		}
		conn, err := a.dialLeader(cmd, v.Leader)
		if err != nil {
			return err
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		r, err := adminpb.NewAdminClient(conn).MemberApply(ctx, &adminpb.MemberApplyRequest{DryRun: *dryRun})
		if err != nil {
			return fromRPC("change the membership", err)
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), admin.ChangesView{DryRun: *dryRun, Changes: append([]string{}, r.GetChanges()...)})
		}
		if len(r.GetChanges()) == 0 {
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "nothing to change: the membership matches the leader's region.yaml, that of region %s\n", v.Leader)
		}
		for _, c := range r.GetChanges() {
			if _, err = fmt.Fprintln(cmd.OutOrStdout(), c); err != nil {
				break
			}
		}
		return err
	}
	return cmd
}
