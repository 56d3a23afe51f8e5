package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/status/admin"
)

func memberDrainCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "drain REGION",
		Short: "Take a region out of service, for maintenance",
		Long: `Take a region out of service until paxosctl member undrain. It hands over every shard
that it leads, fails /readyz, refuses new clients at its gateway, and ends the sessions
there between two transactions. No transaction is ended. It still votes and replays, and
leads if no other region can.

If long transactions leave no gap, the gateways hold new ones once, as in paxosctl leader
transfer. If --max-pause runs out, the command fails and names the open transactions. The
region stays drained, and goes on looking for a gap. With --wait=false it only does that.

The drain is refused unless the other regions that answer, and are not drained, are a
quorum in every shard. The command returns when the region can be switched off.`,
		Example: "  paxosctl member drain r2 --reason 'new kernel'\n  paxosctl member drain r2 --dry-run",
		Args:    usage(cobra.ExactArgs(1)),
	}
	flags := addChangeFlags(cmd, 5*time.Minute)
	flags.addSettingsFlag(cmd)
	wait := cmd.Flags().Bool("wait", true, "wait until the region can be switched off")
	pauseMax := addMaxPauseFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := args[0]
		if *pauseMax < 0 {
			return errNegativePause()
		}
		return flags.change(cmd, a, setDrained(name, true), func(ctx context.Context, c *recordClient) error {
			if !*wait {
				return nil
			}
			w, told := flags.progress(cmd), time.Now()
			handing := handingOver{request: &sidecarpb.HandOverRequest{Name: name, MaxPauseNs: int64(*pauseMax)}, progress: w}
			err := c.await(ctx, func(r cluster.Recorded) (string, error) {
				if !r.Drained(name) {
					return "", fmt.Errorf("region %s is no longer drained: see paxosctl history", name)
				}
				handing.begin(ctx, c.client())
				duties := c.duties(ctx, name)
				if err := handing.collect(duties == ""); err != nil {
					return "", err
				}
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

// handingOver asks a drained region to hand over its shards, until it has, while the command says what it waits for.
type handingOver struct {
	request  *sidecarpb.HandOverRequest
	progress io.Writer
	answer   chan answered[*sidecarpb.HandOverReply] // nil: no request is in flight
	done     bool
}

// begin sends a request if one is due. That lasts until ctx ends at most.
func (h *handingOver) begin(ctx context.Context, client sidecarpb.RecordsClient) {
	if h.answer != nil || h.done {
		return
	}
	answer := make(chan answered[*sidecarpb.HandOverReply], 1)
	h.answer = answer
	go func() {
		reply, err := client.HandOver(ctx, h.request)
		answer <- answered[*sidecarpb.HandOverReply]{value: reply, err: err}
	}()
}

// collect reports the answer if there is one, or if it is imminent. It fails if a pause was in vain.
func (h *handingOver) collect(imminent bool) error {
	if h.answer == nil || len(h.answer) == 0 && !imminent {
		return nil
	}
	select {
	case a := <-h.answer:
		if admin.ReasonOf(a.err).GetCode() == admin.ReasonNotTransferred {
			return fromRPC("region "+h.request.Name+" is drained, and still leads", a.err)
		}
		// A region that cannot be asked looks for a gap by itself, and its duties say what is left.
		h.answer, h.done = nil, a.value.GetDone() || status.Code(a.err) == codes.Unimplemented
		for _, s := range a.value.GetShards() {
			fmt.Fprintf(h.progress, "%s leads shard %s now; writes paused for %.1f ms\n", printable(s.To), printable(s.Name), float64(s.PauseNs)/float64(time.Millisecond))
		}
	case <-time.After(answerWait):
	}
	return nil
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
