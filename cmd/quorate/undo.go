package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"quorate/sidecar/shard/restore"
	"quorate/sidecar/shard/restore/undo"
)

func undoCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "undo COMMIT --from STORE --scratch DSN",
		Short: "Write the SQL that takes a transaction back",
		Long: `Print a script for psql that takes back what one transaction did to rows. COMMIT is a slot, as
paxosctl backup find prints it, or an id from quorate.transaction_id(). The cluster is not
touched: read the script, and run it as a superuser. It changes nothing if one of these rows has
changed since, or if a foreign key would break.

The old rows come from a restore of the transaction's tables. DSN is a superuser's, on a server
that is no region's and has room for them twice. The database that is made there is dropped again.

A commit in a further database needs --database, and its script runs only in that database.

Schema changes and large objects cannot be undone: use quorate restore --before.

` + exitCodesHelp,
		Example: `  quorate undo 88412 --from /mnt/backups/shop --identity backup.key --ca ca.crt --scratch host=spare > undo.sql
  psql "$DSN" -f undo.sql`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return &usageError{errors.New("name one commit: paxosctl backup find prints its slot")}
			}
			return nil
		},
	}
	a := addArchiveFlags(cmd)
	cmd.Flags().StringVar(&a.cfg.Server, "scratch", "", "connection string (`DSN`) of the server to restore the tables on")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if a.cfg.Target, err = restore.ParseCommit(restore.Before, args[0], a.shard); err != nil {
			return &usageError{err}
		}
		if a.cfg.Server == "" {
			return &usageError{errors.New("--scratch is missing: give the connection string of a superuser on a server that is no region's")}
		}
		cfg, err := a.open(cmd)
		if err != nil {
			return err
		}
		result, err := undo.Write(cmd.Context(), cfg, cmd.OutOrStdout())
		if err != nil {
			return err
		}
		warn(cmd.ErrOrStderr(), result.Notes)
		for _, t := range result.Tables {
			fmt.Fprintln(cmd.ErrOrStderr(), t)
		}
		return nil
	}
	return cmd
}
