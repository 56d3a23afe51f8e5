// Command quorate is the sidecar of one region's PostgreSQL server. It holds
// flags, signals and exit codes; the work is package sidecar's.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"quorate/deploy/manual"
	"quorate/sidecar/cluster/neighbours"
	"quorate/sidecar/gateway"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/cputuning"
	"quorate/sidecar/host/sparememory"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/site"
)

const (
	exitOK    = 0
	exitError = 1
	exitUsage = 2
	exitUnfit = 3

	exitUnreachable = 4
)

const exitCodesHelp = `Exit codes:
  0  done; run: stopped by SIGTERM or SIGINT
  1  an error, printed on stderr
  2  wrong usage, or errors in the configuration
  3  check, init: the server or the database cannot be used as it is
  4  restore, undo: the archive does not reach the target`

func main() {
	if len(os.Args) > 1 && os.Args[1] == "run" {
		cputuning.CoarseTimers(true)
	}
	sparememory.Bound()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal asks for an orderly shutdown. After it signals have their usual
	// effect, so that a second one ends the process at once.
	context.AfterFunc(ctx, stop)
	err := rootCommand().ExecuteContext(ctx)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "quorate: %v\n", err)
		gateway.ForgetPorts()
	}
	os.Exit(exitCode(err))
}

// usageError is a mistake in the command line or the configuration.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }
func (e *usageError) Unwrap() error { return e.err }

// errUnfit: the server cannot be used as it is; the problems are printed already.
var errUnfit = errors.New("the server cannot be used as it is")

func exitCode(err error) int {
	if err == nil {
		return exitOK
	}
	if _, ok := errors.AsType[*usageError](err); ok {
		return exitUsage
	}
	if errors.Is(err, errUnfit) {
		return exitUnfit
	}
	if _, ok := errors.AsType[*restore.UnreachableError](err); ok {
		return exitUnreachable
	}
	// Cobra's own error for an unknown command has no type.
	if strings.HasPrefix(err.Error(), "unknown command") {
		return exitUsage
	}
	return exitError
}

func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "quorate",
		Short: "Sidecar that makes COMMIT wait until a majority of regions has the transaction",
		Long: `The sidecar of one region's PostgreSQL server. A COMMIT there returns when a
majority of regions has the transaction on disk, and every other region applies
the transactions in the same order.

` + exitCodesHelp,
		Version:       admin.Build().Version,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return &usageError{err} })
	root.AddCommand(initCommand(), joinCommand(), setCounterCommand(), runCommand(), checkCommand(), installCommand(), uninstallCommand(), restoreCommand(), undoCommand(), versionCommand(), manual.Command())
	return root
}

// command returns a command whose only argument is the configuration file, or the instance that has it.
func command(use, short, long, example string, run func(*cobra.Command, site.Site, config.Config) error) *cobra.Command {
	cmd := &cobra.Command{Use: use + " (--config FILE | --instance NAME)", Short: short, Long: long + "\n\n" + exitCodesHelp, Example: example, Args: noArgs}
	file := cmd.Flags().String("config", "", "the region's configuration `file`")
	addInstanceFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		at, err := chooseSite(cmd, *file)
		switch {
		case err != nil:
			return err
		case *file != "":
		case at.Instance == "":
			return &usageError{errors.New("--config is missing: which region's configuration?")}
		case !at.IsConfigured():
			return &usageError{fmt.Errorf("this machine has no %s: %s does not exist", at, at.ConfigFile())}
		default:
			*file = at.ConfigFile()
		}
		cfg, err := config.Load(*file)
		if err != nil {
			return &usageError{fmt.Errorf("invalid configuration:\n%w", err)}
		}
		at = at.WithServer(cfg.Postgres.DSN)
		cmd.SetOut(siteWriter{cmd.OutOrStdout(), at})
		return atSite(at, run(cmd, at, cfg))
	}
	return cmd
}

// requireApart refuses a configuration that takes what another sidecar of this machine has. It warns of those that it cannot compare.
func requireApart(cmd *cobra.Command, at site.Site, cfg config.Config) error {
	others, unread := neighbours.Of(at)
	if unread != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: %v\n", unread)
	}
	if err := neighbours.Conflicts(cmd.Context(), cfg, others); err != nil {
		return &usageError{err}
	}
	return nil
}

func noArgs(cmd *cobra.Command, args []string) error {
	if err := cobra.NoArgs(cmd, args); err != nil {
		return &usageError{err}
	}
	return nil
}

func versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			v := admin.Build()
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "quorate %s, commit %s, %s\n", v.Version, v.Commit, v.GoVersion)
			return err
		},
	}
}
