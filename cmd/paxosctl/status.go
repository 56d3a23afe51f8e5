package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

type statusAnswer = answered[admin.ClusterStatus]

// view returns the state of the cluster, as far as main is concerned.
func (a *addressing) view(cmd *cobra.Command, enough func([]statusAnswer) bool) (admin.ClusterStatus, error) {
	return a.viewOf(cmd, admin.MainShard, enough)
}

// viewOf returns the state of the log that orders the commits of a shard. A single endpoint
// is asked about all regions. Several endpoints are each asked about their own region only,
// so that the outdated view of an isolated region does not count.
func (a *addressing) viewOf(cmd *cobra.Command, shard string, enough func([]statusAnswer) bool) (admin.ClusterStatus, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return admin.ClusterStatus{}, err
	}
	alone := len(endpoints) == 1
	answers := ask(cmd.Context(), endpoints, enough, func(ctx context.Context, c adminpb.AdminClient) (admin.ClusterStatus, error) {
		s, err := c.Status(ctx, &adminpb.StatusRequest{All: alone, Shard: shard})
		return admin.StatusFromProto(s), err
	})
	if !first(answers) {
		for _, answer := range answers {
			if status.Code(answer.err) == codes.InvalidArgument { // there is no such shard
				return admin.ClusterStatus{}, fromRPC("shard "+shard, answer.err)
			}
		}
		return admin.ClusterStatus{}, unreachable(answers)
	}
	var v admin.ClusterStatus
	var latest paxosgroup.Slot
	for _, answer := range answers {
		if answer.err != nil {
			v.Regions = append(v.Regions, admin.RegionStatus{Name: answer.endpoint.Name, Problems: health.Kinds{health.Unreachable},
				Health: "its sidecar does not answer: " + plain(status.Convert(answer.err).Message())})
			continue
		}
		s := answer.value
		v.Cluster, v.Shard = s.Cluster, s.Shard
		if s.Voters > 0 && (v.Voters == 0 || s.DurabilityRegions < v.DurabilityRegions) {
			// Regions may disagree while the membership changes: take the lowest
			// guarantee.
			v.DurabilityRegions, v.Phase1, v.Phase2, v.Voters = s.DurabilityRegions, s.Phase1, s.Phase2, s.Voters
		}
		if alone {
			v.Region, v.Regions = s.Region, s.Regions
			continue
		}
		r := s.Own()
		r.Reachable = true
		if v.Members == nil || r.Chosen > latest {
			v.Members, latest = s.Members, r.Chosen
		}
		v.Regions = append(v.Regions, r)
	}
	v.Compare()
	return v, nil
}

// completeLeaderless asks the leader about the regions that hear no leader, because these know neither what they lack
// nor whether they are cut off. Without its answer, their own words stay. If no region leads, it asks each which others it reaches.
func (a *addressing) completeLeaderless(cmd *cobra.Command, shard string, v *admin.ClusterStatus) {
	leaderless := func(r admin.RegionStatus) bool { return r.Problems.Has(health.NoLeader) }
	if !slices.ContainsFunc(v.Regions, leaderless) {
		return
	}
	endpoints, err := a.endpoints(cmd)
	if err != nil || len(endpoints) == 1 { // a single sidecar has told all that it knows
		return
	}
	ofLeader := func(answer statusAnswer) bool { return answer.err == nil && answer.value.Region == v.Leader }
	enough := func(answers []statusAnswer) bool { return slices.ContainsFunc(answers, ofLeader) }
	answers := ask(cmd.Context(), endpoints, enough, func(ctx context.Context, c adminpb.AdminClient) (admin.ClusterStatus, error) {
		s, err := c.Status(ctx, &adminpb.StatusRequest{All: true, Shard: shard})
		return admin.StatusFromProto(s), err
	})
	if v.Leader == "" {
		var views []admin.ClusterStatus
		for _, answer := range answers {
			if answer.err == nil {
				views = append(views, answer.value)
			}
		}
		diagnosis.MarkCutOff(v, views)
		return
	}
	leader := slices.IndexFunc(answers, ofLeader)
	if leader < 0 {
		return
	}
	for _, seen := range answers[leader].value.Regions {
		if i := slices.IndexFunc(v.Regions, func(r admin.RegionStatus) bool { return r.Name == seen.Name && leaderless(r) }); i >= 0 {
			r := &v.Regions[i]
			r.CutOff = !seen.Reachable && diagnosis.SaysCutOff(*r)
			if r.LagSlots > 0 {
				r.Lag = max(r.Lag, seen.Lag)
			}
		}
	}
}

func statusCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the state of every region",
		Long: `Show the state of every region: its role, what its database is doing, the ballot, the
remaining lease, up to which slot it has chosen and applied the log, and what is wrong.
A cluster with several databases lists them below.

In the JSON, a region with "reachable": false may still have its last known state, such as
"role": "leader". The field "leader" at the top names the region that leads now.

The exit code is 0 even if a region is down or none leads; paxosctl leader tells that.`,
		Example: `  paxosctl status
  paxosctl status --watch
  paxosctl status --shard eu
  paxosctl status --addr 10.1.0.5:7461
  paxosctl status -o json | jq '.regions[] | select(.healthy | not)'`,
		Args: usage(cobra.NoArgs),
	}
	a.addFlags(cmd)
	output := addOutputFlag(cmd)
	shard := addShardFlag(cmd)
	watch := cmd.Flags().Bool("watch", false, "repeat every two seconds until Ctrl-C")
	show := func(cmd *cobra.Command, out io.Writer) error {
		v, err := a.viewOf(cmd, *shard, all)
		if err != nil {
			return err
		}
		a.completeLeaderless(cmd, *shard, &v)
		if backups, _, err := a.backups(cmd); err == nil {
			v.Backup = &backups
		}
		v.Condition = diagnosis.ConditionOf(v)
		if *output == formatJSON {
			return printJSON(out, v)
		}
		if *shard != "" && *shard != admin.MainShard && v.Shard == "" {
			fmt.Fprintf(out, "shard %s is folded, its commits are in the log of main:\n", *shard)
		}
		return printStatus(out, v, func(text string) string { return again(cmd, text) })
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *watch {
			return repeat(cmd.Context(), cmd.OutOrStdout(), *output == formatTable, func(out io.Writer) error { return show(cmd, out) })
		}
		return show(cmd, cmd.OutOrStdout())
	}
	return cmd
}

// printStatus ends with the cluster's condition and the next command, if something is wrong.
func printStatus(w io.Writer, v admin.ClusterStatus, pasteable func(string) string) error {
	leader := "no leader"
	if v.Leader != "" {
		leader = "leader " + v.Leader
	}
	of := v.Cluster
	if v.Shard != "" {
		of += ", shard " + v.Shard
	}
	if _, err := fmt.Fprintf(w, "cluster %s: %s, an acknowledged commit is on disk in %s\n", of, leader, diagnosis.Counted(v.Phase2, "region")); err != nil {
		return err
	}
	if minority := (v.Voters - 1) / 2; v.Voters > 0 && v.DurabilityRegions < minority {
		fmt.Fprintf(w, "REDUCED DURABILITY: losing %d of %d voting regions can lose acknowledged commits; you can lose %d (durability_regions), with majorities %d\n",
			v.DurabilityRegions+1, v.Voters, v.DurabilityRegions, minority)
	}
	if v.Voters > 0 && (v.Phase1 != v.Voters/2+1 || v.Phase2 != v.Voters/2+1) {
		fmt.Fprintf(w, "quorums: phase 1 (electing a leader) %d, phase 2 (committing) %d of %d voting regions\n", v.Phase1, v.Phase2, v.Voters)
	}
	fmt.Fprintln(w)
	rows := [][]string{{"REGION", "REPLICA", "ROLE", "STATE", "WRITES", "BALLOT", "LEASE", "CHOSEN", "APPLIED", "LAG", "HEALTH"}}
	for _, r := range v.Regions {
		if !r.Reachable {
			rows = append(rows, []string{r.Name, "-", "-", "-", "-", "-", "-", "-", "-", "-", silence(r)})
			continue
		}
		writes, lease := "no", "-"
		if r.Writable {
			writes = "yes"
		}
		if r.Leads() {
			lease = strconv.FormatInt(r.LeaseLeft.Milliseconds(), 10) + " ms"
		}
		rows = append(rows, []string{
			r.Name,
			strconv.FormatUint(uint64(r.ReplicaID), 10),
			r.Role,
			r.State,
			writes,
			r.Ballot.String(),
			lease,
			strconv.FormatUint(uint64(r.Chosen), 10),
			strconv.FormatUint(uint64(r.Applied), 10),
			fmt.Sprintf("%s, %.1f s", diagnosis.Counted(uint64(r.LagSlots), "slot"), r.Lag.Seconds()),
			pasteable(r.Health),
		})
	}
	if err := printTable(w, rows); err != nil {
		return err
	}
	if len(v.Databases) > 1 {
		fmt.Fprintf(w, "databases: %s\n", printable(oneLine.Replace(v.Databases[0]+" (first), "+strings.Join(v.Databases[1:], ", "))))
	}
	if v.Backup != nil {
		fmt.Fprintf(w, "backups: %s\n", summarizeBackups(*v.Backup))
	}
	if c := v.Comparison(); c != (admin.Comparison{}) {
		fmt.Fprintf(w, "comparison: %s\n", printable(oneLine.Replace(c.String())))
	}
	for _, r := range v.Regions {
		if r.Discarded != "" {
			fmt.Fprintf(w, "%s: transactions that had committed there only when another region took over were discarded: %s\n", r.Name, r.Discarded)
		}
		for _, h := range r.LogHolds {
			fmt.Fprintf(w, "%s: %s\n", r.Name, printable(oneLine.Replace(h.String())))
		}
		for _, b := range r.IndexBuilds {
			fmt.Fprintf(w, "%s: %s\n", r.Name, b)
		}
		if r.Unapplied != "" {
			fmt.Fprintf(w, "%s: %s\n", r.Name, r.Unapplied)
		}
		if r.Void > 0 {
			entries := "entries"
			if r.Void == 1 {
				entries = "entry"
			}
			fmt.Fprintf(w, "%s: %d void %s since its sidecar started (left over from ended leaderships: no region applied them, no client was told that they committed)\n", r.Name, r.Void, entries)
		}
	}
	if c := v.Condition; c.Next != "" {
		fmt.Fprintf(w, "\n%s\nwhat to do: %s\n", printable(oneLine.Replace(c.Summary)), pasteable(c.Next))
	}
	return nil
}

// silence is the HEALTH of a region that has not answered with its status.
func silence(r admin.RegionStatus) string {
	if r.Standing == admin.StandingJoining {
		return "joining: " + r.Health
	}
	return "unreachable: " + plain(r.Health)
}
