package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

func clusterCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cluster",
		Short: "Show and change the regions and the settings that they share",
		Long: `Show and change the cluster record: the regions, and the settings that all of them
share. It is in the log, so a change is made once, from any region, without a restart.

Clusters from quorate init have a record. Others follow their region.yaml files until
paxosctl cluster adopt.`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(clusterAdoptCommand(a), clusterShowCommand(a), clusterSetCommand(a), clusterExportCommand(a), clusterApplyCommand(a))
	return cmd
}

func clusterAdoptCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "adopt",
		Short: "Make the cluster record from the regions' files",
		Long: `Make the cluster record from the regions' files. All regions must be up and upgraded,
and their files must agree. Afterwards the files only offer addresses, and their shared
settings no longer count. This cannot be undone.`,
		Example: "  paxosctl cluster adopt --dry-run\n  paxosctl cluster adopt",
		Args:    usage(cobra.NoArgs),
	}
	flags := addChangeFlags(cmd, changeWithin)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c, err := a.records(cmd)
		if err != nil {
			return err
		}
		defer c.close()
		ctx, cancel := context.WithTimeout(cmd.Context(), flags.timeout)
		defer cancel()
		var reply *sidecarpb.RecordChanges
		err = cluster.UntilTaken(ctx, func() (err error) {
			if _, err = c.Read(ctx, &sidecarpb.ReadRecordRequest{}); err == nil { // finds a sidecar that answers
				reply, err = c.client().Adopt(ctx, &sidecarpb.AdoptRequest{DryRun: flags.dryRun})
			}
			return err
		})
		if err != nil {
			return recordError(err)
		}
		return flags.print(cmd, reply.GetChanges())
	}
	return cmd
}

// definitionView is the cluster record. Its JSON field names are stable.
type definitionView struct {
	Version  int               `json:"version"`
	Regions  []recordedView    `json:"regions"`
	Settings map[string]string `json:"settings"`
}

type recordedView struct {
	Name      string `json:"name"`
	Kind      string `json:"kind"`
	Peer      string `json:"peer"`
	NATSRoute string `json:"nats_route,omitempty"`
	State     string `json:"state"`
}

// The states of a region in the record.
const (
	stateMember  = "member"
	stateDrained = "drained"
	stateInvited = "invited"
	stateExpired = "expired"
	stateJoining = "joining"
	stateLeaving = "leaving"
)

func recordedState(m paxosgroup.Membership, r config.RecordedRegion) string {
	invitation := r.Invitation
	switch {
	case r.Leaving:
		return stateLeaving
	case invitation == nil && r.Drained:
		return stateDrained
	case invitation == nil:
		return stateMember
	case slices.ContainsFunc(m.Members, func(x paxosgroup.Member) bool { return x.Region == r.Name && int(x.ID) >= invitation.FirstReplica }):
		return stateJoining
	case invitation.Token != "" && invitation.Certificate == "" && time.Now().Unix() > invitation.Expires:
		return stateExpired
	}
	return stateInvited
}

func (a *addressing) readRecord(cmd *cobra.Command) (cluster.Recorded, error) {
	c, err := a.records(cmd)
	if err != nil {
		return cluster.Recorded{}, err
	}
	defer c.close()
	r, err := cluster.ReadRecord(cmd.Context(), c)
	if err != nil {
		return r, recordError(err)
	}
	if !r.FromLeader {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning: no leader answers, so this may be out of date")
	}
	return r, nil
}

func clusterShowCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "show",
		Short:   "Show the regions and the shared settings",
		Long:    "Show the regions and the shared settings. A region's STATE is member, drained, invited,\nexpired (its token), joining or leaving.",
		Example: "  paxosctl cluster show\n  paxosctl cluster show -o json",
		Args:    usage(cobra.NoArgs),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		r, err := a.readRecord(cmd)
		if err != nil {
			return err
		}
		v := definitionView{Version: r.Version, Settings: map[string]string{}}
		regions, settings := [][]string{{"REGION", "KIND", "STATE", "PEER", "NATS ROUTE"}}, [][]string{{"SETTING", "VALUE"}}
		for _, region := range r.Regions {
			state := recordedState(r.Membership, region)
			v.Regions = append(v.Regions, recordedView{Name: region.Name, Kind: region.Kind, Peer: region.Peer, NATSRoute: region.NATSRoute, State: state})
			regions = append(regions, []string{region.Name, region.Kind, state, region.Peer, dash(region.NATSRoute)})
		}
		for _, s := range r.Settings.List() {
			v.Settings[s.Key] = s.Value
			settings = append(settings, []string{s.Key, dash(s.Value)})
		}
		w := cmd.OutOrStdout()
		if *output == formatJSON {
			return printJSON(w, v)
		}
		fmt.Fprintf(w, "version %d\n\n", r.Version)
		if err := printTable(w, regions); err != nil {
			return err
		}
		fmt.Fprintln(w)
		return printTable(w, settings)
	}
	return cmd
}

func clusterSetCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set KEY=VALUE ...",
		Short: "Change shared settings while the cluster runs",
		Long: `Change shared settings in all regions while clients write. They are checked together,
as in a region.yaml, before any is changed. KEY= restores the default, and a list is
separated by commas. consensus.window_* take effect at each sidecar's next start.`,
		Example: "  paxosctl cluster set consensus.lease_duration=3s\n  paxosctl cluster set preferred_leader=r2 leader_hand_back=true --reason 'clients have moved'",
		Args:    usage(cobra.MinimumNArgs(1)),
	}
	flags := addChangeFlags(cmd, changeWithin)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		flags.settings = args
		return flags.change(cmd, a, func(cluster.Recorded) error { return nil }, nil)
	}
	return cmd
}

func clusterExportCommand(a *addressing) *cobra.Command {
	return &cobra.Command{
		Use:     "export",
		Short:   "Print the regions and the shared settings as YAML",
		Long:    "Print the regions and the shared settings as YAML, for paxosctl cluster apply.",
		Example: "  paxosctl cluster export >cluster.yaml",
		Args:    usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := a.readRecord(cmd)
			if err == nil {
				_, err = cmd.OutOrStdout().Write(r.Definition().Encode())
			}
			return err
		},
	}
}

func clusterApplyCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Make the regions and the shared settings those of a file",
		Long: `Make the regions and the shared settings those of a file from paxosctl cluster export,
in one change. A region that the file lacks is removed, and a setting gets its default,
except enforce_pg_hba, which stays. A new region joins with quorate join --seed. The change
is refused if the record is no longer at the file's version; a file without that line
replaces any.`,
		Example: "  paxosctl cluster apply -f cluster.yaml --dry-run\n  paxosctl cluster apply -f cluster.yaml",
		Args:    usage(cobra.NoArgs),
	}
	file := cmd.Flags().StringP("file", "f", "", "the `file`; - is stdin")
	flags := addChangeFlags(cmd, changeWithin)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var text []byte
		var err error
		switch *file {
		case "":
			return coded(exitUsage, "--file is missing")
		case "-":
			text, err = io.ReadAll(cmd.InOrStdin())
		default:
			text, err = os.ReadFile(*file)
		}
		if err != nil {
			return err
		}
		wanted, err := config.ParseDefinition(*file, text)
		if err != nil {
			return coded(exitUsage, "%w", err)
		}
		return flags.change(cmd, a, func(r cluster.Recorded) error { return define(r, wanted) }, nil)
	}
	return cmd
}

// define edits a record so that it has a definition.
func define(r cluster.Recorded, wanted config.Definition) error {
	was := r.Clone()
	for i := range r.Regions {
		r.Regions[i].Leaving = true
	}
	for _, w := range wanted.Regions {
		if r.Region(w.Name) == nil {
			r.Regions = append(r.Regions, config.RecordedRegion{Name: w.Name, Invitation: &config.Invitation{FirstReplica: int(r.Membership.NextID)}})
		}
		region := r.Region(w.Name)
		region.Kind, region.Peer, region.NATSRoute, region.Leaving = w.Kind, w.Peer, w.NATSRoute, false
	}
	r.Settings = wanted.Settings
	// An omission neither opens the gateways nor locks their clients out.
	r.Settings.EnforcePgHBA = cmp.Or(wanted.Settings.EnforcePgHBA, was.Settings.EnforcePgHBA)
	if wanted.Version != 0 && wanted.Version != r.Version && len(was.Changes(r.Record)) > 0 {
		return fmt.Errorf("refused: the file was made from version %d of the record, which is at version %d: export it again, so that you undo no other change", wanted.Version, r.Version)
	}
	return nil
}
