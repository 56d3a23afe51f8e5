package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/health"
)

// leaderKnown stops waiting when most regions have answered, and the highest ballot
// among them belongs to a region that takes writes. A newer leader would need the
// promise of one of these regions, which would then report the newer ballot.
func leaderKnown(answers []statusAnswer) bool {
	count, leads := 0, false
	var highest admin.RegionStatus
	for _, a := range answers {
		if a.err != nil {
			continue
		}
		count++
		r := a.value.Own()
		if count == 1 || highest.Ballot.Less(r.Ballot) {
			highest, leads = r, false
		}
		leads = leads || r.Writable && !r.Ballot.Less(highest.Ballot)
	}
	return leads && 2*count > len(answers)
}

func leaderCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "leader",
		Short: "Print the region that leads",
		Long: `Print the name of the region that leads, and nothing else: writes go there. If several
regions believe that they lead, the one with the highest ballot counts. With --shard it
is the region that takes the writes of that shard.`,
		Example: `  paxosctl leader
  psql "$(paxosctl dev dsn $(paxosctl leader))"
  paxosctl leader --shard eu
  paxosctl leader transfer --to r2`,
		Args: usage(cobra.NoArgs),
	}
	a.addFlags(cmd)
	shard := addShardFlag(cmd)
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		v, err := a.viewOf(cmd, *shard, leaderKnown)
		if err != nil {
			return err
		}
		for _, r := range v.Regions {
			if r.Name != v.Leader {
				continue
			}
			if *output == formatJSON {
				return printJSON(cmd.OutOrStdout(), admin.LeaderView{Region: r.Name, Writable: r.Writable, Ballot: r.Ballot.String()})
			}
			_, err := fmt.Fprintln(cmd.OutOrStdout(), r.Name)
			return err
		}
		return coded(exitNoLeader, "no region leads at the moment. An election takes about two seconds, if a majority of the regions answers: paxosctl status says whether one does")
	}
	cmd.AddCommand(leaderTransferCommand(a))
	return cmd
}

func leaderTransferCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "transfer (REGION | --to REGION)",
		Short: "Transfer leadership to a region",
		Long: `Transfer leadership to a region and wait until it takes writes. No acknowledged commit
is lost.

The command first looks for a gap between long transactions, while other clients
continue to write. If there is none, and no open transaction is older than --max-pause,
the gateways hold all new transactions once, for that long at most. If the pause runs
out, or shortly before --timeout, the command gives up, changes nothing, and names the
open transactions. A transaction that has written nothing and stays idle for 30 s is
ended. With --force, all that are still open after one second are ended, except those
in COMMIT, and the command says how many that were.

The command prints how long writes paused, from when the old leader began to refuse
them until the new one took them, and how much of that was spent on finishing
transactions in flight. Clients of the gateways may have to wait earlier, for the open
transactions of others; the pause begins with the first of them. The rest is two round
trips between regions, and some work in the databases.`,
		Example: `  paxosctl leader transfer r2
  paxosctl leader transfer --to r2 --timeout 10s -o json
  paxosctl leader transfer r2 --force`,
		Args: usage(cobra.MaximumNArgs(1)),
	}
	to := cmd.Flags().String("to", "", "`region` that becomes the leader")
	timeout := cmd.Flags().Duration("timeout", time.Minute, "how long to wait")
	addReasonFlag(cmd)
	force := cmd.Flags().Bool("force", false, "end long transactions instead of waiting for them")
	pauseMax := addMaxPauseFlag(cmd)
	shard := cmd.Flags().String("shard", "", "`name` of the shard, if it is not main")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 {
			if *to != "" && *to != args[0] {
				return coded(exitUsage, "%s or --to %s? Name only one region", args[0], *to)
			}
			*to = args[0]
		}
		if *to == "" {
			return coded(exitUsage, "which region becomes the leader? Name it, as in: leader transfer r2")
		}
		if *pauseMax < 0 {
			return errNegativePause()
		}
		view, err := transfer(cmd, a, *shard, *to, *timeout, admin.TransferOptions{Force: *force, PauseMax: *pauseMax})
		if err != nil {
			return err
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), view)
		}
		out := cmd.OutOrStdout()
		switch {
		case view.From == view.To:
			_, err = fmt.Fprintf(out, "%s is the leader already\n", view.To)
		case view.PauseMS == nil:
			_, err = fmt.Fprintf(out, "%s leads now, after %s; the pause in writes was not measured\n", view.To, view.From)
		default:
			_, err = fmt.Fprintf(out, "%s leads now, after %s; writes paused for %.1f ms, %.1f ms of it to finish commits in flight\n", view.To, view.From, *view.PauseMS, *view.DrainMS)
		}
		if err == nil && (view.Ended > 0 || *force && view.From != view.To) {
			_, err = fmt.Fprintf(out, "open transactions ended: %d\n", view.Ended)
		}
		return err
	}
	return cmd
}

func addMaxPauseFlag(cmd *cobra.Command) *time.Duration {
	return cmd.Flags().Duration("max-pause", admin.PauseMaxDefault, "how long new transactions may wait for the open ones; 0: only look for a gap")
}

func errNegativePause() error {
	return coded(exitUsage, "--max-pause is negative: give a time such as 10s, or 0 for no pause")
}

// movingFor is how long no region may be known to lead while another transfer is under way.
const movingFor = 2 * time.Second

// readyWithin is how long a transfer waits for a region in a state that usually passes within
// seconds: an operator may have restarted the region, or taken leadership from it, a moment ago.
const (
	readyWithin = 10 * time.Second
	readyEvery  = 250 * time.Millisecond
)

// notReadyYet reports whether a transfer was refused because of a state that passes.
func notReadyYet(err error) bool {
	return slices.Contains([]string{admin.StateStarting, admin.StatePromoting, admin.StateDemoting, admin.StateRepairing}, admin.ReasonOf(err).GetState())
}

// whenReady repeats a request for a transfer that is refused because the region is not ready yet.
func whenReady[T any](ctx context.Context, request func() (T, error)) (T, error) {
	for begun := time.Now(); ; {
		reply, err := request()
		if err == nil || !notReadyYet(err) || time.Since(begun) >= readyWithin {
			return reply, err
		}
		select {
		case <-time.After(readyEvery):
		case <-ctx.Done():
			return reply, err
		}
	}
}

// transfer asks the leader itself if its address is known, because it can measure best
// how long writes paused.
func transfer(cmd *cobra.Command, a *addressing, shard, to string, timeout time.Duration, how admin.TransferOptions) (admin.TransferView, error) {
	v, err := a.view(cmd, leaderKnown)
	for begun := time.Now(); err == nil && v.Leader == "" && time.Since(begun) < min(timeout, movingFor); v, err = a.view(cmd, leaderKnown) {
		time.Sleep(movingFor / 10)
	}
	if err != nil {
		return admin.TransferView{}, err
	}
	if v.Leader == "" {
		return admin.TransferView{}, coded(exitNoLeader, "no region leads at the moment, so that none can hand over: see paxosctl status")
	}
	var names []string
	for _, r := range v.Regions {
		names = append(names, r.Name)
	}
	if err := amongRegions(to, names); err != nil {
		return admin.TransferView{}, err
	}
	// The leader's HEALTH has all differences, and another region's only those in which that region differs.
	if to != v.Leader && v.Regions[slices.Index(names, to)].Problems.Has(health.RegionsDiffer) {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: the database of %s differs from the leader's, and clients will get what %[1]s has: %s\n", to, v.Comparison().Note)
	}
	conn, err := a.dialLeader(cmd, v.Leader)
	if err != nil {
		return admin.TransferView{}, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	if shard != "" && shard != "main" {
		return transferShard(ctx, conn, shard, to, how)
	}
	r, err := whenReady(ctx, func() (*adminpb.TransferResponse, error) {
		return adminpb.NewAdminClient(conn).Transfer(ctx, &adminpb.TransferRequest{To: to, Force: how.Force, MaxPauseNs: new(int64(how.PauseMax))})
	})
	if err != nil {
		if err = fromRPC("transfer leadership to "+to, err); admin.ReasonOf(err).GetState() != "" { // starting, seeding and so on
			err = coded(exitCode(err), "%w\nNothing has changed. Try again when its STATE is following: %s", err, again(cmd, "paxosctl status --watch"))
		}
		return admin.TransferView{}, err
	}
	view := admin.TransferView{From: r.GetFrom(), To: to, Ended: int(r.GetEnded())}
	if r.GetPauseMeasured() {
		view.PauseMS, view.DrainMS = &r.PauseMs, &r.DrainMs
	}
	return view, nil
}
