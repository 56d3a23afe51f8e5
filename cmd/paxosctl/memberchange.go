package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/machine"
)

func memberRemoveCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "remove REGION ...",
		Short: "Remove regions from the cluster",
		Long: `Remove regions from the cluster, or withdraw their invitations. A region that leads
hands over first. The change is refused unless the regions that answer are a quorum
afterwards, in every shard. The command returns when the regions can be switched off.
If fewer than three voters would be left, it asks first at a terminal, and warns otherwise.`,
		Example: "  paxosctl member remove r3 --dry-run\n  paxosctl member remove r4 r5 --reason 'contract ended'",
		Args:    usage(cobra.MinimumNArgs(1)),
	}
	flags := addChangeFlags(cmd, 2*time.Minute)
	flags.addSettingsFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		if err := confirmRemoval(cmd, a, names, flags); err != nil {
			return err
		}
		bare := map[string]bool{} // the members without a database, where there is nothing to uninstall
		return flags.change(cmd, a, func(r cluster.Recorded) error {
			for _, name := range names {
				if r.Region(name) == nil { // one that is leaving is only waited for
					_, err := staying(r.Record, name)
					return err
				}
				r.Region(name).Leaving, bare[name] = true, !r.Region(name).Region().HasDatabase()
				stopPreferring(r.Record, name)
			}
			return nil
		}, func(ctx context.Context, c *recordClient) error {
			w := flags.progress(cmd)
			if own := c.onlyRegion(ctx); slices.Contains(names, own) {
				_, err := fmt.Fprintf(w, "region %s no longer hears from the cluster: switch it off when paxosctl cluster show in another region no longer lists it\n", own)
				return err
			}
			err := c.await(ctx, func(r cluster.Recorded) (string, error) {
				if i := slices.IndexFunc(names, func(name string) bool { return r.Region(name) != nil && !r.Stays(name) }); i >= 0 {
					return "a shard or the change feed still counts region " + names[i], nil
				}
				return "", nil
			})
			for _, name := range names {
				tidy := "run quorate uninstall there"
				if bare[name] {
					tidy = "delete its data_dir"
				}
				if err == nil {
					_, err = fmt.Fprintf(w, "region %s has left all shards: stop its sidecar, %s, and take it out of the applications' lists of hosts\n", name, tidy)
				}
			}
			return err
		})
	}
	return cmd
}

// confirmRemoval asks, or else warns, if a removal takes away votes and leaves fewer than three.
func confirmRemoval(cmd *cobra.Command, a *addressing, names []string, flags *changeFlags) error {
	c, err := a.records(cmd)
	if err != nil {
		return err
	}
	defer c.close()
	reading, cancel := context.WithTimeout(cmd.Context(), min(flags.timeout, changeWithin))
	defer cancel()
	var r cluster.Recorded
	if err := cluster.UntilTaken(reading, func() (err error) {
		r, err = cluster.ReadRecord(reading, c)
		return err
	}); err != nil {
		return recordError(err)
	}
	warning := fewVotersLeft(r.Membership, names)
	if warning == "" {
		return nil
	}
	fmt.Fprintln(cmd.ErrOrStderr(), "warning: "+warning)
	if flags.dryRun || !isTerminal(cmd.InOrStdin()) || !isTerminal(cmd.ErrOrStderr()) {
		return nil
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "remove %s all the same? [y/N] ", strings.Join(names, ", "))
	answers := make(chan string, 1)
	go func() { // it ends with the process if Ctrl-C comes first
		line, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
		answers <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case answer := <-answers:
		if answer == "y" || answer == "yes" {
			return nil
		}
	case <-cmd.Context().Done():
	}
	return errors.New("nothing was changed")
}

// fewVotersLeft is empty unless removing the regions takes away a vote, and leaves one or two.
func fewVotersLeft(m paxosgroup.Membership, removed []string) string {
	left := m
	left.Members = slices.DeleteFunc(slices.Clone(m.Members), func(x paxosgroup.Member) bool { return slices.Contains(removed, x.Region) })
	if n := left.Voters(); n > 0 && n < min(3, m.Voters()) {
		return fmt.Sprintf("this leaves %s: if one fails, writes stop, and no other region takes over", diagnosis.Counted(n, "voting region"))
	}
	return ""
}

func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	return err == nil
}

// onlyRegion returns the region of the only sidecar that can be asked; empty if there are several.
func (c *recordClient) onlyRegion(ctx context.Context) string {
	if len(c.conns) > 1 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	s, _ := adminpb.NewAdminClient(c.conns[0]).Status(ctx, &adminpb.StatusRequest{}) // the caller notices a sidecar that is gone
	return s.GetRegion()
}

// stopPreferring is for a region that can no longer lead.
func stopPreferring(r *config.Record, name string) {
	if r.Settings.PreferredLeader == name {
		r.Settings.PreferredLeader, r.Settings.LeaderHandBack = "", false
	}
}

func memberSetCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set REGION",
		Short: "Change the kind or the addresses of a region",
		Long: `Change the kind or the addresses of a region. A learner gets its vote when it has caught
up. A witness or a gateway has no database, so it cannot get another kind, and no region
becomes a gateway. The other regions dial a new address at once, whatever their files say;
the region's own listen.peer stays in its file. For another machine, use paxosctl member
replace.`,
		Example: "  paxosctl member set r1 --peer 10.1.0.9:7460\n  paxosctl member set r4 --kind learner",
		Args:    usage(cobra.ExactArgs(1)),
	}
	kind := cmd.Flags().String("kind", "", "its `kind`: voter, witness or learner")
	peer := cmd.Flags().String("peer", "", "`host:port` at which the other regions reach its listen.peer")
	route := cmd.Flags().String("nats-route", "", "`host:port` at which they reach its listen.nats_cluster")
	flags := addChangeFlags(cmd, 2*time.Minute)
	flags.addSettingsFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := args[0]
		if *kind == "" && *peer == "" && *route == "" {
			return coded(exitUsage, "give --kind, --peer or --nats-route")
		}
		return flags.change(cmd, a, func(r cluster.Recorded) error {
			region, err := staying(r.Record, name)
			if err != nil {
				return err
			}
			region.Kind, region.Peer, region.NATSRoute = cmp.Or(*kind, region.Kind), cmp.Or(*peer, region.Peer), cmp.Or(*route, region.NATSRoute)
			if err := machine.Refusal(machine.Machine{Region: name, Address: *peer}, machine.Cluster{}); err != nil {
				return err
			}
			if region.Kind != config.KindVoter {
				stopPreferring(r.Record, name)
			}
			return nil
		}, func(ctx context.Context, c *recordClient) error {
			switch *kind {
			case config.KindWitness:
				_, err := fmt.Fprintf(flags.progress(cmd), "on %s: stop the sidecar, run quorate uninstall, give it kind: witness in its region.yaml, without postgres and listen.postgres_read, and start it\n", name)
				return err
			case config.KindVoter:
				return c.await(ctx, func(r cluster.Recorded) (string, error) {
					if slices.ContainsFunc(r.Membership.Members, func(m paxosgroup.Member) bool { return m.Region == name && m.Kind == paxosgroup.Learner }) {
						return "region " + name + " gets its vote when it has caught up", nil
					}
					return "", nil
				})
			}
			return nil
		})
	}
	return cmd
}
