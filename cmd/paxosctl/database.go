package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/admin/adminpb"
)

func databaseCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "database",
		Short: "Replicate a database that only the leader's server has",
		Long: `Replicate a database that only the leader's server has. Other databases are created,
renamed and dropped with SQL, and paxosctl status lists them.`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(replicateCommand(a))
	return cmd
}

func replicateCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "replicate NAME",
		Short: "Make a local database of the leader a replicated one",
		Long: `Make a local database of the leader's server a replicated one. A database is local if the
server had it before the cluster could replicate several. Let that server's region lead first.

The database's sessions are ended, and its content goes through the log as one transaction.
See docs/guides/databases.md.`,
		Example: "  paxosctl database replicate shop",
		Args:    usage(cobra.ExactArgs(1)),
	}
	addReasonFlag(cmd)
	timeout := cmd.Flags().Duration("timeout", 5*time.Minute, "how long to wait")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		v, err := a.view(cmd, leaderKnown)
		if err != nil {
			return err
		}
		if v.Leader == "" {
			return coded(exitNoLeader, "no region leads at the moment: see paxosctl status")
		}
		conn, err := a.dialLeader(cmd, v.Leader)
		if err != nil {
			return err
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		if _, err := adminpb.NewDatabasesClient(conn).Replicate(ctx, &adminpb.ReplicateRequest{Name: args[0]}); err != nil {
			return fromRPC("replicate database "+args[0]+" of region "+v.Leader, err)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "database %s of region %s is replicated\n", args[0], v.Leader)
		return err
	}
	return cmd
}
