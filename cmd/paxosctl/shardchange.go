package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/sidecar/operator/control/controlpb"
)

const shardChangeHelp = `The shards concerned are folded meanwhile, so their writes pause for a moment before and
after, and their unlogged tables are emptied.`

func shardSetCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "set NAME --leader REGION",
		Short:   "Give a shard another preferred region",
		Long:    "Give a shard another preferred region, and transfer its leadership there.\n\n" + shardChangeHelp,
		Example: "  paxosctl shard set eu --leader dublin",
	}
	leader := cmd.Flags().String("leader", "", "`region` that leads the shard whenever it can")
	return shardChangeCommand(cmd, a, "leader", func(name string) *controlpb.ChangeRequest {
		return &controlpb.ChangeRequest{Action: controlpb.ChangeRequest_ACTION_SET, Shard: name, Leader: *leader}
	})
}

func shardMoveSchemaCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "move SCHEMA --to SHARD",
		Short:   "Give a schema to another shard",
		Long:    "Give a schema to another shard, or to main. No rows are copied: every region has them.\nIt is refused if a foreign key or the like would join two shards.\n\n" + shardChangeHelp,
		Example: "  paxosctl shard move billing --to us --dry-run",
	}
	to := cmd.Flags().String("to", "", "`shard` that gets the schema")
	return shardChangeCommand(cmd, a, "to", func(schema string) *controlpb.ChangeRequest {
		return &controlpb.ChangeRequest{Action: controlpb.ChangeRequest_ACTION_MOVE, Shard: *to, Schema: schema}
	})
}

func shardDropCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "drop NAME",
		Short:   "Give a shard's schemas back to main",
		Long:    "Drop a shard. Its schemas and their tables stay, and belong to main.\n\n" + shardChangeHelp,
		Example: "  paxosctl shard drop eu",
	}
	return shardChangeCommand(cmd, a, "", func(name string) *controlpb.ChangeRequest {
		return &controlpb.ChangeRequest{Action: controlpb.ChangeRequest_ACTION_DROP, Shard: name}
	})
}

// shardChangeCommand completes a command with one argument and, unless needed is empty, a flag that must be given.
func shardChangeCommand(cmd *cobra.Command, a *addressing, needed string, request func(arg string) *controlpb.ChangeRequest) *cobra.Command {
	cmd.Args = usage(cobra.ExactArgs(1))
	flags := addStepFlags(cmd, 2*time.Minute)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if needed != "" && cmd.Flag(needed).Value.String() == "" {
			return coded(exitUsage, "--%s is needed\nUsage: %s", needed, cmd.UseLine())
		}
		r := request(args[0])
		r.DryRun = *flags.dryRun
		return runSteps(cmd, a, flags, "shard "+cmd.Name()+" "+args[0], func(ctx context.Context, conn *grpc.ClientConn) (grpc.ServerStreamingClient[controlpb.Progress], error) {
			return controlpb.NewShardChangesClient(conn).Change(ctx, r)
		})
	}
	return cmd
}
