package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/sidecar/status/admin"
)

// stepFlags are the flags of a command whose steps a sidecar takes and reports.
type stepFlags struct {
	dryRun  *bool
	timeout *time.Duration
	output  *format
}

func addStepFlags(cmd *cobra.Command, timeout time.Duration) stepFlags {
	addReasonFlag(cmd)
	return stepFlags{
		dryRun:  cmd.Flags().Bool("dry-run", false, "only check, and print what would change"),
		timeout: cmd.Flags().Duration("timeout", timeout, "how long to wait"),
		output:  addOutputFlag(cmd),
	}
}

// runSteps calls the leader's sidecar, or the only known one, and prints the steps as they are reported.
func runSteps[Progress any, P interface {
	*Progress
	GetStep() string
}](cmd *cobra.Command, a *addressing, flags stepFlags, doing string, call func(context.Context, *grpc.ClientConn) (grpc.ServerStreamingClient[Progress], error)) error {
	conn, err := a.dialCurrentLeader(cmd)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), *flags.timeout)
	defer cancel()
	view := admin.ChangesView{DryRun: *flags.dryRun, Changes: []string{}}
	stream, err := call(ctx, conn)
	for err == nil {
		var progress P
		if progress, err = stream.Recv(); err != nil {
			break
		}
		view.Changes = append(view.Changes, progress.GetStep())
		if *flags.output == formatTable {
			fmt.Fprintln(cmd.OutOrStdout(), again(cmd, progress.GetStep()))
		}
	}
	switch {
	case !errors.Is(err, io.EOF):
		return fromRPC(doing, err)
	case *flags.output == formatJSON:
		return printJSON(cmd.OutOrStdout(), view)
	case len(view.Changes) == 0:
		_, err = fmt.Fprintln(cmd.OutOrStdout(), "nothing to change")
		return err
	}
	return nil
}
