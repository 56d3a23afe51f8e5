package main

import (
	"context"
	"strings"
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
		Args:    usage(cobra.ExactArgs(1)),
	}
	leader := cmd.Flags().String("leader", "", "`region` that leads the shard whenever it can")
	return shardChangeCommand(cmd, a, "leader", func(names []string) *controlpb.ChangeRequest {
		return &controlpb.ChangeRequest{Action: controlpb.ChangeRequest_ACTION_SET, Shard: names[0], Leader: *leader}
	})
}

func shardMoveSchemaCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move SCHEMA... --to SHARD",
		Short: "Give schemas to another shard",
		Long: `Give schemas to another shard, or to main. No rows are copied: every region has them.
A shard's tables may have foreign keys to main. The move is refused if any other foreign key,
or the like, would join two shards. Several such commands take turns.

Schemas of main join a shard that keeps its log: only their own writes pause. The command waits
up to 10 s for open transactions that have written in them or have changed any schema.

Any other move folds the shards concerned, so their writes pause for a moment before and after,
and their unlogged tables are emptied. So does a move of only some partitions of a table.`,
		Example: "  paxosctl shard move billing --to us --dry-run\n  paxosctl shard move tenant_17 tenant_18 --to eu",
		Args:    usage(cobra.MinimumNArgs(1)),
	}
	to := cmd.Flags().String("to", "", "`shard` that gets the schemas")
	return shardChangeCommand(cmd, a, "to", func(schemas []string) *controlpb.ChangeRequest {
		action := controlpb.ChangeRequest_ACTION_MOVE
		if len(schemas) > 1 {
			action = controlpb.ChangeRequest_ACTION_MOVE_SEVERAL
		}
		return &controlpb.ChangeRequest{Action: action, Shard: *to, Schemas: schemas}
	})
}

func shardDropCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "drop NAME",
		Short:   "Give a shard's schemas back to main",
		Long:    "Drop a shard. Its schemas and their tables stay, and belong to main.\n\n" + shardChangeHelp,
		Example: "  paxosctl shard drop eu",
		Args:    usage(cobra.ExactArgs(1)),
	}
	return shardChangeCommand(cmd, a, "", func(names []string) *controlpb.ChangeRequest {
		return &controlpb.ChangeRequest{Action: controlpb.ChangeRequest_ACTION_DROP, Shard: names[0]}
	})
}

// shardChangeCommand completes a command. Unless needed is empty, it names a flag that must be given.
func shardChangeCommand(cmd *cobra.Command, a *addressing, needed string, request func(args []string) *controlpb.ChangeRequest) *cobra.Command {
	flags := addStepFlags(cmd, 2*time.Minute)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if needed != "" && cmd.Flag(needed).Value.String() == "" {
			return coded(exitUsage, "--%s is needed\nUsage: %s", needed, cmd.UseLine())
		}
		r := request(args)
		r.DryRun = *flags.dryRun
		err := runSteps(cmd, a, flags, "shard "+cmd.Name()+" "+strings.Join(args, " "), func(ctx context.Context, conn *grpc.ClientConn) (grpc.ServerStreamingClient[controlpb.Progress], error) {
			return controlpb.NewShardChangesClient(conn).Change(ctx, r)
		})
		if err != nil && cmd.Context().Err() != nil {
			return coded(exitError, "interrupted: the cluster completes the change or leaves it out, and unfolds the shards again. See which, with: %s", again(cmd, "paxosctl shard list"))
		}
		return err
	}
	return cmd
}
