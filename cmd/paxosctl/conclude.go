package main

import (
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/sidecar/status/history"
	"quorate/sidecar/status/history/historypb"
)

// hasSteps marks a command that goes on after a sidecar has answered it, so that the history calls it done only on its own word.
func hasSteps(cmd *cobra.Command) { cmd.Annotations = map[string]string{stepsAnnotation: "true"} }

const stepsAnnotation = "steps"

// concludeActs has each command that the history records, and all below it, report an outcome that the sidecars cannot know.
func (a *addressing) concludeActs(cmd *cobra.Command) {
	for _, below := range cmd.Commands() {
		a.concludeActs(below)
	}
	run, steps := cmd.RunE, cmd.Annotations[stepsAnnotation] != ""
	if run == nil || cmd.Flags().Lookup("reason") == nil {
		return
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if steps {
			cmd.SetContext(history.InSteps(cmd.Context()))
		}
		ctx := cmd.Context()
		err := run(cmd, args)
		if code := exitCode(err); code != exitUsage && (steps || code != exitOK && code != exitUnreachable) {
			a.conclude(ctx, cmd, err)
		}
		return err
	}
}

// conclude tells the outcome to every sidecar that the command may have asked. One that does not hear it keeps "unknown".
func (a *addressing) conclude(ctx context.Context, cmd *cobra.Command, failure error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return
	}
	outcome := &historypb.ConcludeRequest{Failed: failure != nil, Interrupted: failure != nil && ctx.Err() != nil}
	if failure != nil {
		outcome.Error = []byte(failure.Error())
	}
	askOver(context.WithoutCancel(ctx), endpoints, all, func(ctx context.Context, conn *grpc.ClientConn) (*historypb.ConcludeReply, error) {
		return historypb.NewHistoryClient(conn).Conclude(ctx, outcome)
	})
}
