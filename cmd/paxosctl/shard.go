package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

func shardCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "shard",
		Short: "Show and change the shards of the database",
		Long: `Show the shards of the database, make, change and drop them, and move them between logs.

A shard has schemas of its own, and a region that takes their writes. See docs/guides/shards.md.`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(shardListCommand(a), shardCreateCommand(a), shardMigrateCommand(a), shardSetCommand(a), shardMoveSchemaCommand(a), shardDropCommand(a),
		shardMoveCommand(a, "fold", "Have main's log order a shard's commits", `Have main's log order the commits of a shard, so that its schema can be changed and its
tables can be written together with others. Its writes go where main is led.`),
		shardMoveCommand(a, "unfold", "Give a shard a log of its own again", `Give a folded shard a log of its own again. Its writes go to the region that leads the shard.`),
	)
	return cmd
}

func shardListCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the shards and who leads them",
		Long:    "List the shards, with their schemas and the region that takes their writes.",
		Example: "  paxosctl shard list",
		Args:    usage(cobra.NoArgs),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		shards, err := a.shards(cmd)
		if err != nil {
			return err
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), shards)
		}
		rows := [][]string{{"SHARD", "SCHEMAS", "LOG", "LEADER", "PREFERRED"}}
		for _, s := range shards {
			schemas, log := strings.Join(s.Schemas, ","), "main"
			if schemas == "" {
				schemas = "(all others)"
			}
			if s.Apart {
				log = s.Name
			}
			rows = append(rows, []string{s.Name, schemas, log, dash(s.Leader), dash(s.Preferred)})
		}
		return printTable(cmd.OutOrStdout(), rows)
	}
	return cmd
}

// shards returns the shards as the first region that answers knows them.
func (a *addressing) shards(cmd *cobra.Command) ([]admin.ShardView, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return nil, err
	}
	answers := askOver(cmd.Context(), endpoints, first[*adminpb.ShardListResponse], func(ctx context.Context, conn *grpc.ClientConn) (*adminpb.ShardListResponse, error) {
		return adminpb.NewShardsClient(conn).List(ctx, &adminpb.ShardListRequest{})
	})
	if !first(answers) {
		return nil, unreachable(answers)
	}
	var shards []admin.ShardView
	for _, answer := range answers {
		if answer.err != nil || shards != nil {
			continue
		}
		for _, s := range answer.value.GetShards() {
			shards = append(shards, admin.ShardView{Name: s.GetName(), Schemas: append([]string{}, s.GetSchemas()...), Apart: s.GetApart(), Leader: s.GetLeader(), Preferred: s.GetPreferredLeader(), Chosen: s.GetChosen()})
		}
	}
	return shards, nil
}

func shardCreateCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME --schema SCHEMA --leader REGION",
		Short: "Make a shard of one or more schemas",
		Long: `Make a shard of all tables in one or more schemas, led by a region near their users. The
tables may exist already.`,
		Example: "  paxosctl shard create eu --schema eu --leader frankfurt",
		Args:    usage(cobra.ExactArgs(1)),
	}
	schemas := cmd.Flags().StringArray("schema", nil, "`schema` whose tables belong to the shard; may be repeated")
	leader := cmd.Flags().String("leader", "", "`region` that leads the shard whenever it can")
	addReasonFlag(cmd)
	timeout := cmd.Flags().Duration("timeout", time.Minute, "how long to wait")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(*schemas) == 0 || *leader == "" {
			return coded(exitUsage, "--schema and --leader are needed: which tables, and where are they written?")
		}
		if there, err := a.shards(cmd); err == nil { // else the next step says what is wrong
			if i := slices.IndexFunc(there, func(s admin.ShardView) bool { return s.Name == args[0] }); i >= 0 && args[0] != admin.MainShard {
				return thereAlready(cmd, there[i], *leader)
			}
		}
		if _, err := placeShard(cmd, a, *timeout, &adminpb.ShardPlaceRequest{Name: args[0], Step: "create", Schemas: *schemas, Leader: *leader}); err != nil {
			return err
		}
		view, err := placeShard(cmd, a, *timeout, &adminpb.ShardPlaceRequest{Name: args[0], Step: "unfold"})
		if err != nil {
			return fmt.Errorf("shard %s was made, but is folded: %w\nOnce that is solved, run: %s", args[0], err, unfoldCommand(cmd, args[0]))
		}
		return printPlaced(cmd, *output, view, "shard %s has a log of its own; its writes paused for %.0f ms\n")
	}
	return cmd
}

// thereAlready says in which state a shard is that cannot be made again, and how to go on.
func thereAlready(cmd *cobra.Command, s admin.ShardView, leader string) error {
	has := fmt.Sprintf("there is a shard %s already, with schema %s", s.Name, strings.Join(s.Schemas, ", "))
	if !s.Apart {
		return fmt.Errorf("%s. It is folded: its tables are written where main is led.\nTo have region %s take its writes, run: %s", has, s.Preferred, unfoldCommand(cmd, s.Name))
	}
	has += fmt.Sprintf(". It has a log of its own, and region %s takes its writes", dash(s.Leader))
	if s.Leader != leader {
		has += fmt.Sprintf(".\nTo have region %s take them, run: %s", leader, again(cmd, "paxosctl leader transfer --shard "+s.Name+" --to "+leader))
	}
	return errors.New(has)
}

func shardMoveCommand(a *addressing, step, short, long string) *cobra.Command {
	cmd := &cobra.Command{
		Use:     step + " NAME",
		Short:   short,
		Long:    long,
		Example: "  paxosctl shard " + step + " eu",
		Args:    usage(cobra.ExactArgs(1)),
	}
	addReasonFlag(cmd)
	timeout := cmd.Flags().Duration("timeout", time.Minute, "how long to wait")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		view, err := placeShard(cmd, a, *timeout, &adminpb.ShardPlaceRequest{Name: args[0], Step: step})
		if err != nil {
			return err
		}
		return printPlaced(cmd, *output, view, "shard %s is "+step+"ed; its writes paused for %.0f ms\n")
	}
	return cmd
}

func printPlaced(cmd *cobra.Command, output format, view admin.PlacedView, text string) error {
	if output == formatJSON {
		return printJSON(cmd.OutOrStdout(), view)
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), text, view.Name, view.PauseMS)
	return err
}

func placeShard(cmd *cobra.Command, a *addressing, timeout time.Duration, r *adminpb.ShardPlaceRequest) (admin.PlacedView, error) {
	reply, err := askPlace(cmd, a, timeout, r)
	return admin.PlacedView{Name: r.Name, PauseMS: reply.GetPauseMs()}, err
}

// askPlace asks the region that leads main or, if only another is known, that one, which
// passes the request on.
func askPlace(cmd *cobra.Command, a *addressing, timeout time.Duration, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error) {
	conn, err := a.dialCurrentLeader(cmd)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	reply, err := adminpb.NewShardsClient(conn).Place(ctx, r)
	if err != nil {
		return nil, fromRPC(r.Step+" shard "+r.Name, err)
	}
	return reply, nil
}

func transferShard(ctx context.Context, conn *grpc.ClientConn, shard, to string, how admin.TransferOptions) (admin.TransferView, error) {
	client := adminpb.NewShardsClient(conn)
	view := admin.TransferView{To: to}
	before, err := client.List(ctx, &adminpb.ShardListRequest{})
	if err != nil {
		return view, fromRPC("list the shards", err)
	}
	for _, s := range before.GetShards() {
		if s.GetName() == shard {
			view.From = s.GetLeader()
		}
	}
	r, err := whenReady(ctx, func() (*adminpb.ShardTransferResponse, error) {
		return client.Transfer(ctx, &adminpb.ShardTransferRequest{Name: shard, To: to, Force: how.Force, MaxPauseNs: new(int64(how.PauseMax))})
	})
	if err != nil {
		return view, fromRPC("transfer shard "+shard+" to "+to, err)
	}
	view.PauseMS, view.DrainMS, view.Ended = &r.PauseMs, &r.DrainMs, int(r.Ended)
	return view, nil
}
