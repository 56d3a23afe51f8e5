package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/admin/migration"
)

const migrateUsage = "which shard, and what is to be run? paxosctl shard migrate eu -- psql -v ON_ERROR_STOP=1 -f change.sql"

func shardMigrateCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "migrate [flags] NAME -- COMMAND [ARG...]",
		Short: "Run a command that changes the schema of a shard",
		Long: `Fold a shard, run a command that changes its schema, and unfold the shard, also if the
command fails or is interrupted. The exit code is the command's. A shard that was folded
before stays folded.

If another migration of the shard is running, this one waits for its end, for --timeout at
most. A migration that was killed counts as running for ten seconds.

While the shard is folded, the region that leads main takes its writes. The command gets
PGHOST, PGPORT, PGDATABASE and PGOPTIONS for that region: the listen.postgres of a sidecar.
If your own PGHOST or PGSERVICE leads there too, the command gets that instead. Set the user
and the password as for psql; in a sandbox they are set. A driver that does not read
PGOPTIONS, such as JDBC, needs options=-cquorate.shard=main if the role's settings or schema
public would take it to another shard.

Stdout is the command's alone. Paxosctl prints on stderr how long writes paused; with
-o json that is the last line.`,
		Example: `  paxosctl shard migrate eu -- psql -v ON_ERROR_STOP=1 -f change.sql
  paxosctl shard migrate eu -- sh -c 'flyway -url="jdbc:postgresql://$PGHOST:$PGPORT/$PGDATABASE" migrate'`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
				return coded(exitUsage, migrateUsage)
			}
			return nil
		},
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		return coded(exitUsage, "%w: the command and its flags go behind --: %s", err, migrateUsage)
	})
	addReasonFlag(cmd)
	timeout := cmd.Flags().Duration("timeout", time.Minute, "how long to wait for another migration, for the shard to be folded, and to be unfolded")
	output := addOutputFlag(cmd)
	hasSteps(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		program, err := exec.LookPath(args[1])
		if err != nil {
			return coded(exitUsage, "%w: nothing was done", err)
		}
		m := &migrateCommand{cmd: cmd, a: a, name: args[0], quiet: *output == formatJSON}
		return m.run(*timeout, program, args[1:])
	}
	return cmd
}

// migrateCommand runs a program while a shard is folded. It is the migration's way to the
// cluster too.
type migrateCommand struct {
	cmd   *cobra.Command
	a     *addressing
	name  string
	quiet bool // print nothing but the result, as JSON
}

func (m *migrateCommand) run(timeout time.Duration, program string, args []string) error {
	cmd := m.cmd
	// From here on signals reach the command and end nothing else. Folding and unfolding
	// have bounds of their own.
	stopped := cmd.Context()
	cmd.SetContext(context.WithoutCancel(stopped))
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)
	defer signal.Stop(signals)
	// A reader of stderr that has gone must not end this process before the shard is unfolded.
	broken := make(chan os.Signal, 1)
	signal.Notify(broken, syscall.SIGPIPE)
	defer signal.Stop(broken)

	view := admin.MigratedView{Name: m.name}
	steps := &migration.Migration{Cluster: m, Shard: m.name, Timeout: timeout, Report: m.say}
	if _, _, err := m.find(); err != nil {
		return err
	}
	release, err := steps.Claim(stopped)
	if err != nil {
		return err
	}
	defer release()
	apart, leader, err := m.find()
	if err != nil {
		return err
	}
	env, err := m.a.reachLeader(cmd, leader)
	if err != nil {
		return err
	}
	if stopped.Err() != nil {
		return fmt.Errorf("nothing was done: %w", context.Cause(stopped))
	}
	if apart {
		view.FoldPauseMS, err = steps.Fold()
		if _, folded := errors.AsType[*migration.MayBeFoldedError](err); folded {
			return fmt.Errorf("the command was not run: %w\nShard %s may be folded: see paxosctl shard list, and if so run: %s", err, m.name, unfoldCommand(cmd, m.name))
		}
		if err != nil {
			return fmt.Errorf("the command was not run, and shard %s has a log of its own as before: %w", m.name, err)
		}
	} else {
		m.say("shard %s was folded already, and stays so", m.name)
	}
	failed := runWith(cmd, program, args, env, signals)
	view.ExitCode = exitCode(failed)
	if apart {
		if view.UnfoldPauseMS, err = steps.Unfold(signals); err != nil {
			err = fmt.Errorf("shard %s was not unfolded, and its writes may still go where main is led: %w\nOnce that is solved, run: %s", m.name, err, unfoldCommand(cmd, m.name))
			if failed != nil {
				err = coded(exitCode(failed), "%w\n%w", failed, err) // the command's exit code comes first
			}
			failed = err
		}
	}
	if !m.quiet {
		return failed
	}
	if failed != nil {
		view.Error = failed.Error()
		failed = &codedError{code: exitCode(failed), err: errSilent}
	}
	if err := json.NewEncoder(cmd.ErrOrStderr()).Encode(view); err != nil && failed == nil {
		return err
	}
	return failed
}

// say prints a line for people.
func (m *migrateCommand) say(format string, args ...any) {
	if !m.quiet {
		fmt.Fprintf(m.cmd.ErrOrStderr(), format+"\n", args...)
	}
}

// find asks the region that leads main whether the shard has a log of its own.
func (m *migrateCommand) find() (apart bool, leader string, err error) {
	cmd := m.cmd
	v, err := m.a.view(cmd, leaderKnown)
	if err != nil {
		return false, "", err
	}
	if v.Leader == "" {
		return false, "", coded(exitNoLeader, "no region leads at the moment: see paxosctl status")
	}
	conn, err := m.a.dialLeader(cmd, v.Leader)
	if err != nil {
		return false, "", err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), answerWait)
	defer cancel()
	list, err := adminpb.NewShardsClient(conn).List(ctx, &adminpb.ShardListRequest{})
	if err != nil {
		return false, "", fromRPC("list the shards", err)
	}
	for _, s := range list.GetShards() {
		if s.GetName() == m.name && m.name != admin.MainShard {
			return s.GetApart(), v.Leader, nil
		}
	}
	if m.name == admin.MainShard {
		return false, "", coded(exitUsage, "main is never folded: run the command where it is led")
	}
	return false, "", coded(exitUsage, "no shard %q: paxosctl shard list names them", m.name)
}

func (m *migrateCommand) Apart() (bool, error) {
	apart, _, err := m.find()
	return apart, err
}

func (m *migrateCommand) Writable() bool {
	v, err := m.a.viewOf(m.cmd, m.name, leaderKnown)
	return err == nil && v.Shard == m.name && slices.ContainsFunc(v.Regions, func(r admin.RegionStatus) bool { return r.Name == v.Leader && r.Writable })
}

func (m *migrateCommand) Place(timeout time.Duration, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error) {
	return askPlace(m.cmd, m.a, timeout, r)
}

// unfoldCommand is what an operator has to run.
func unfoldCommand(cmd *cobra.Command, shard string) string {
	return again(cmd, "paxosctl shard unfold "+shard)
}
