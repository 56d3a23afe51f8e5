package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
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
		Use:   "migrate [flags] {NAME | --all} -- COMMAND [ARG...]",
		Short: "Run a command that changes the schema of a shard",
		Long: `Fold a shard, run a command that changes its schema, and unfold the shard, also if the
command fails or is interrupted. The exit code is the command's. A shard that was folded
before stays folded. --all does that for all shards, and runs the command once.

If another migration of the shard is running, this one waits for its end, for --timeout at
most. A migration that was killed counts as running for ten seconds.

While the shard is folded, the region that leads main takes its writes. The command gets
PGHOST, PGPORT, PGDATABASE and PGOPTIONS for that region: the listen.postgres of a sidecar.
If your own PGHOST or PGSERVICE leads there too, the command gets that instead. Set the user
and the password as for psql; in a sandbox they are set. A driver that does not read
PGOPTIONS, such as JDBC, needs options=-cquorate.shard=main if the role's settings or schema
public would take it to another shard.

Stdout is the command's alone. Paxosctl prints on stderr how long writes paused; with
-o json that is the last line, or with --all a line for each shard.`,
		Example: `  paxosctl shard migrate eu -- psql -v ON_ERROR_STOP=1 -f change.sql
  paxosctl shard migrate --all -- python manage.py migrate_schemas
  paxosctl shard migrate eu -- sh -c 'flyway -url="jdbc:postgresql://$PGHOST:$PGPORT/$PGDATABASE" migrate'`,
		Args: func(cmd *cobra.Command, args []string) error {
			names := 1
			if all, _ := cmd.Flags().GetBool("all"); all { // the flag exists
				names = 0
			}
			if cmd.ArgsLenAtDash() != names || len(args) <= names {
				return coded(exitUsage, migrateUsage)
			}
			return nil
		},
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		return coded(exitUsage, "%w: the command and its flags go behind --: %s", err, migrateUsage)
	})
	addReasonFlag(cmd)
	cmd.Flags().Bool("all", false, "fold all shards beside main")
	timeout := cmd.Flags().Duration("timeout", time.Minute, "how long to wait for another migration, for the shard to be folded, and to be unfolded")
	output := addOutputFlag(cmd)
	hasSteps(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		names, command := args[:cmd.ArgsLenAtDash()], args[cmd.ArgsLenAtDash():]
		program, err := exec.LookPath(command[0])
		if err != nil {
			return coded(exitUsage, "%w: nothing was done", err)
		}
		m := &migrateCommand{cmd: cmd, a: a, timeout: *timeout, quiet: *output == formatJSON}
		return m.run(names, program, command)
	}
	return cmd
}

// migrateCommand runs a program while shards are folded.
type migrateCommand struct {
	cmd     *cobra.Command
	a       *addressing
	timeout time.Duration
	quiet   bool // print nothing but the result, as JSON
}

// migratedShard is one of these shards. It is its migration's way to the cluster too.
type migratedShard struct {
	*migrateCommand
	steps  *migration.Migration
	view   admin.MigratedView
	folded bool // by this command
}

// run migrates the named shards, or all if there are no names.
func (m *migrateCommand) run(names []string, program string, args []string) error {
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

	shards, err := m.choose(names)
	if err != nil {
		return err
	}
	for _, s := range shards {
		release, err := s.steps.Claim(stopped)
		if err != nil {
			return err
		}
		defer release()
	}
	apart, leader, err := m.list()
	if err != nil {
		return err
	}
	env, err := m.a.reachLeader(cmd, leader)
	if err != nil {
		return err
	}
	for i, s := range shards {
		if stopped.Err() != nil && i == 0 {
			return fmt.Errorf("nothing was done: %w", context.Cause(stopped))
		}
		if stopped.Err() != nil {
			return unfoldAll(shards, signals, fmt.Errorf("the command was not run: %w", context.Cause(stopped)))
		}
		if err := s.fold(apart[s.view.Name]); err != nil {
			return unfoldAll(shards, signals, err)
		}
	}
	failed := runWith(cmd, program, args, env, signals)
	code := exitCode(failed)
	if failed = unfoldAll(shards, signals, failed); !m.quiet {
		return failed
	}
	for _, s := range shards {
		if s.view.ExitCode = code; failed != nil {
			s.view.Error = failed.Error()
		}
		if err := json.NewEncoder(cmd.ErrOrStderr()).Encode(s.view); err != nil && failed == nil {
			return err
		}
	}
	if failed != nil && len(shards) > 0 {
		return &codedError{code: exitCode(failed), err: errSilent}
	}
	return failed
}

// choose returns the named shards, or all. They are sorted, so that two migrations claim them in the same order.
func (m *migrateCommand) choose(names []string) (shards []*migratedShard, err error) {
	known, _, err := m.list()
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		names = slices.Sorted(maps.Keys(known))
	}
	for _, name := range names {
		if _, there := known[name]; !there {
			return nil, noSuchShard(name)
		}
		s := &migratedShard{migrateCommand: m, view: admin.MigratedView{Name: name}}
		s.steps = &migration.Migration{Cluster: s, Shard: name, Timeout: m.timeout, Report: m.say}
		shards = append(shards, s)
	}
	return shards, nil
}

func noSuchShard(name string) error {
	if name == admin.MainShard {
		return coded(exitUsage, "main is never folded: run the command where it is led")
	}
	return coded(exitUsage, "no shard %q: paxosctl shard list names them", name)
}

func (s *migratedShard) fold(apart bool) (err error) {
	name := s.view.Name
	if !apart {
		s.say("shard %s was folded already, and stays so", name)
		return nil
	}
	s.view.FoldPauseMS, err = s.steps.Fold()
	if _, folded := errors.AsType[*migration.MayBeFoldedError](err); folded {
		return fmt.Errorf("the command was not run: %w\nShard %s may be folded: see paxosctl shard list, and if so run: %s", err, name, unfoldCommand(s.cmd, name))
	}
	if err != nil {
		return fmt.Errorf("the command was not run, and shard %s has a log of its own as before: %w", name, err)
	}
	s.folded = true
	return nil
}

// unfoldAll unfolds the shards that the command has folded. It adds its failures to an earlier one, whose exit code comes first.
func unfoldAll(shards []*migratedShard, signals <-chan os.Signal, failed error) error {
	for _, s := range shards {
		if !s.folded {
			continue
		}
		var err error
		if s.view.UnfoldPauseMS, err = s.steps.Unfold(signals); err == nil {
			continue
		}
		err = fmt.Errorf("shard %s was not unfolded, and its writes may still go where main is led: %w\nOnce that is solved, run: %s", s.view.Name, err, unfoldCommand(s.cmd, s.view.Name))
		if failed != nil {
			err = coded(exitCode(failed), "%w\n%w", failed, err)
		}
		failed = err
	}
	return failed
}

// say prints a line for people.
func (m *migrateCommand) say(format string, args ...any) {
	if !m.quiet {
		fmt.Fprintf(m.cmd.ErrOrStderr(), format+"\n", args...)
	}
}

// list asks the region that leads main for the other shards, and whether each has a log of its own.
func (m *migrateCommand) list() (apart map[string]bool, leader string, err error) {
	cmd := m.cmd
	v, err := m.a.view(cmd, leaderKnown)
	if err != nil {
		return nil, "", err
	}
	if v.Leader == "" {
		return nil, "", coded(exitNoLeader, "no region leads at the moment: see paxosctl status")
	}
	conn, err := m.a.dialLeader(cmd, v.Leader)
	if err != nil {
		return nil, "", err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), answerWait)
	defer cancel()
	list, err := adminpb.NewShardsClient(conn).List(ctx, &adminpb.ShardListRequest{})
	if err != nil {
		return nil, "", fromRPC("list the shards", err)
	}
	apart = map[string]bool{}
	for _, s := range list.GetShards() {
		if s.GetName() != admin.MainShard {
			apart[s.GetName()] = s.GetApart()
		}
	}
	return apart, v.Leader, nil
}

func (s *migratedShard) Apart() (bool, error) {
	all, _, err := s.list()
	apart, there := all[s.view.Name]
	if err == nil && !there {
		err = noSuchShard(s.view.Name)
	}
	return apart, err
}

func (s *migratedShard) Writable() bool {
	v, err := s.a.viewOf(s.cmd, s.view.Name, leaderKnown)
	return err == nil && v.Shard == s.view.Name && slices.ContainsFunc(v.Regions, func(r admin.RegionStatus) bool { return r.Name == v.Leader && r.Writable })
}

func (m *migrateCommand) Place(timeout time.Duration, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error) {
	return askPlace(m.cmd, m.a, timeout, r)
}

// unfoldCommand is what an operator has to run.
func unfoldCommand(cmd *cobra.Command, shard string) string {
	return again(cmd, "paxosctl shard unfold "+shard)
}
