package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
)

func memberDrainCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "drain REGION",
		Short: "Take a region out of service, for maintenance",
		Long: `Take a region out of service until paxosctl member undrain. It hands over every shard
that it leads, fails /readyz, refuses new clients at its gateway, and ends the sessions
there between two transactions. No transaction is ended. It still votes and replays, and
leads if no other region can.

The drain is refused unless the other regions that answer, and are not drained, are a
quorum in every shard. The command returns when the region can be switched off.`,
		Example: "  paxosctl member drain r2 --reason 'new kernel'\n  paxosctl member drain r2 --dry-run",
		Args:    usage(cobra.ExactArgs(1)),
	}
	flags := addChangeFlags(cmd, 5*time.Minute)
	flags.addSettingsFlag(cmd)
	wait := cmd.Flags().Bool("wait", true, "wait until the region can be switched off")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := args[0]
		return flags.change(cmd, a, setDrained(name, true), func(ctx context.Context, c *recordClient) error {
			if !*wait {
				return nil
			}
			w, told := flags.progress(cmd), time.Now()
			err := c.await(ctx, func(r cluster.Recorded) (string, error) {
				if !r.Drained(name) {
					return "", fmt.Errorf("region %s is no longer drained: see paxosctl history", name)
				}
				duties := c.duties(ctx, name)
				if duties != "" && time.Since(told) > dutiesEvery {
					told = time.Now()
					fmt.Fprintf(w, "waiting for region %s: %s\n", name, printable(duties))
				}
				return duties, nil
			})
			if err == nil {
				_, err = fmt.Fprintf(w, "region %s can be switched off; afterwards run: paxosctl member undrain %[1]s\n", name)
			}
			return err
		})
	}
	return cmd
}

// dutiesEvery is the interval at which a drain says what it waits for.
const dutiesEvery = 3 * time.Second

// duties says why a drained region cannot be switched off yet; empty if it can.
func (c *recordClient) duties(ctx context.Context, region string) string {
	ctx, cancel := context.WithTimeout(ctx, 3*answerWait)
	defer cancel()
	reply, err := c.client().Duties(ctx, &sidecarpb.DutiesRequest{Name: region})
	if err != nil {
		return "it could not be asked: " + status.Convert(err).Message()
	}
	return strings.Join(reply.Duties, "; ")
}

func memberUndrainCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "undrain REGION",
		Short:   "Put a drained region back in service",
		Long:    "Put a drained region back in service. The shards that prefer it return to it, and so does\nmain with leader_hand_back.",
		Example: "  paxosctl member undrain r2",
		Args:    usage(cobra.ExactArgs(1)),
	}
	flags := addChangeFlags(cmd, changeWithin)
	flags.addSettingsFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return flags.change(cmd, a, setDrained(args[0], false), nil)
	}
	return cmd
}

func setDrained(name string, drained bool) func(cluster.Recorded) error {
	return func(r cluster.Recorded) error {
		region, err := staying(r.Record, name)
		if err == nil {
			region.Drained = drained
		}
		return err
	}
}
