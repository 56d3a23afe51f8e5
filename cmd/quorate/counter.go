package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"quorate/replication/xid"
	"quorate/replication/xid/offline"
)

func setCounterCommand() *cobra.Command {
	var server offline.Server
	var goal uint64
	cmd := &cobra.Command{
		Use:   "set-counter --pgdata DIR --transaction-id ID",
		Short: "Set the transaction counter of a new, stopped server to that of an old one",
		Long: `A region can lead only when its server has reached the leader's transaction id. The
sidecar gets there by using ids up, which takes about two hours for each billion. This
command takes seconds. quorate check prints the id on the old server, and quorate join
on the new one; with --start, init and join run this command themselves.

The server must be stopped, and must have no tables and no replication slots. A base
backup from before this command cannot be recovered past it. If the command is
interrupted, run it again. Run it as root or as the owner of the data directory.

` + exitCodesHelp,
		Example: `  systemctl stop postgresql
  quorate set-counter --pgdata /var/lib/postgresql/15/main --transaction-id 4294968000
  systemctl start postgresql`,
		Args: noArgs,
	}
	f := cmd.Flags()
	f.StringVar(&server.DataDir, "pgdata", "", "the server's data `directory`")
	f.StringVar(&server.BinDir, "bin-dir", "", "`directory` of the server's programs; default: where it was last started from")
	f.Uint64Var(&goal, "transaction-id", 0, "the old server's next transaction `id`, with its epoch")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if server.DataDir == "" || goal == 0 {
			return &usageError{errors.New("give --pgdata and --transaction-id")}
		}
		next, err := server.Advance(cmd.Context(), goal)
		if err != nil {
			return fmt.Errorf("set the transaction counter: %w", err)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "the server's next transaction id is %d\n", next)
		return err
	}
	return cmd
}

// reachCounter sets the server's transaction counter to that of the cluster, if it is far behind. Without
// start, and where systemd cannot stop the server, it prints the command instead.
func (in *initial) reachCounter(ctx context.Context, log io.Writer) error {
	var next uint64
	var server offline.Server
	var cgroups string
	ask := func() error {
		conn, err := openForInit(ctx, in.dsn)
		if err != nil {
			return err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		if next, err = xid.Next(ctx, conn); err != nil {
			return err
		}
		return conn.QueryRow(ctx, "SELECT current_setting('data_directory'), coalesce(pg_read_file('/proc/self/cgroup', 0, 65536, true), '')").Scan(&server.DataDir, &cgroups)
	}
	if in.start {
		asRoot := ask
		ask = func() error { return asServiceUser(asRoot) }
	}
	if !offline.Worthwhile(0, in.transactionID) {
		return nil
	}
	if err := ask(); err != nil || !offline.Worthwhile(next, in.transactionID) {
		return err
	}
	command := fmt.Sprintf("quorate set-counter --pgdata %q --transaction-id %d", server.DataDir, in.transactionID)
	unit := postgresUnit(cgroups)
	if !in.start || unit == "" {
		_, err := fmt.Fprintf(log, "-- this region cannot lead before its server has used up %d million transaction ids. To save that time, stop the server before the sidecar first starts, and run:\n--   %s\n",
			(in.transactionID-next)/1e6, command)
		if in.start {
			return fmt.Errorf("%w: it does not run as a systemd unit of its own: do that, start it, and repeat this command", errUnfit)
		}
		return err
	}
	if err := systemctl(ctx, log, "stop", unit); err != nil {
		return err
	}
	fmt.Fprintln(log, "--", command)
	_, err := server.Advance(ctx, in.transactionID)
	if err != nil {
		// The region works all the same.
		fmt.Fprintf(log, "-- the sidecar will use up transaction ids instead, because the counter could not be set: %v\n", err)
	}
	if err := systemctl(context.WithoutCancel(ctx), log, "start", unit); err != nil {
		return err
	}
	return retry(ctx, ask)
}
