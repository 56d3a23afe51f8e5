// Command paxosctl is the operator's tool: it shows and controls a cluster, and runs
// one on this machine as a sandbox (`paxosctl dev`).
//
// It holds flags and wiring. The field names in the output of -o json are stable;
// exitCodesHelp lists the exit codes.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"quorate/deploy/manual"
	"quorate/sidecar/host/cputuning"
	"quorate/sidecar/status/admin"
)

func main() {
	if len(os.Args) > 2 && os.Args[1] == "dev" && os.Args[2] == "up" { // runs a sandbox's relays
		cputuning.CoarseTimers(false)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	if strings.Contains(os.Args[0], "/") && !filepath.IsAbs(os.Args[0]) {
		called = os.Args[0]
	}
	cmd, err := newRootCommand().ExecuteContextC(ctx)
	if err != nil && !errors.Is(err, errSilent) {
		fmt.Fprintf(os.Stderr, "paxosctl: %s\n", again(cmd, err.Error()))
	}
	stop()
	os.Exit(exitCode(err))
}

// errSilent ends the process with an error that has been printed already.
var errSilent = errors.New("printed already")

func newRootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:           "paxosctl",
		Short:         rootSummary,
		Long:          rootSummary + "\n\n" + commonHelp,
		Version:       admin.Build().Version,
		SilenceUsage:  true,
		SilenceErrors: true,

		PersistentPreRunE: func(cmd *cobra.Command, args []string) error {
			describeCalls(cmd, args)
			_, err := chooseSite(cmd)
			return err
		},
	}
	root.SetFlagErrorFunc(flagError)
	root.PersistentFlags().String("dir", defaultSandboxDir, "`directory` of a sandbox")
	addInstanceFlag(root)
	var a addressing
	root.AddCommand(
		statusCommand(&a),
		doctorCommand(&a),
		consoleCommand(&a),
		leaderCommand(&a),
		memberCommand(&a),
		clusterCommand(&a),
		databaseCommand(&a),
		shardCommand(&a),
		historyCommand(&a),
		slotCommand(&a),
		logCommand(&a),
		traceCommand(&a),
		replayCommand(&a),
		verifyCommand(&a),
		backupCommand(&a),
		recoverCommand(&a),
		versionCommand(&a),
		certCommand(),
		devCommand(),
		manual.Command(),
	)
	a.concludeActs(root)
	arrangeHelp(root)
	root.AddCommand(suggestions()...)
	return root
}
