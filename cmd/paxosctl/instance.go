package main

import (
	"strings"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/site"
)

const instanceFlag = "instance"

func addInstanceFlag(root *cobra.Command) {
	root.PersistentFlags().String(instanceFlag, "", "`name` of the instance, on a machine with several clusters; default: $"+site.InstanceVariable)
	// This fails only for a flag that does not exist.
	_ = root.RegisterFlagCompletionFunc(instanceFlag, func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return site.InstanceNames(), cobra.ShellCompDirectiveNoFileComp
	})
}

// chooseSite returns the site that the flag or the environment names. A command that is told to use a sandbox has no instance.
func chooseSite(cmd *cobra.Command) (site.Site, error) {
	at, flag, dir := site.Here(), cmd.Flag(instanceFlag), cmd.Flag("dir")
	given := flag != nil && flag.Changed
	inSandbox := dir != nil && dir.Changed || strings.HasPrefix(cmd.CommandPath(), "paxosctl dev")
	switch {
	case given && inSandbox:
		return site.Site{}, coded(exitUsage, "a sandbox has no instances: leave out --instance")
	case given:
		at.Instance = flag.Value.String()
	case inSandbox:
		at.Instance = ""
	}
	if err := at.Validate(); err != nil {
		return site.Site{}, coded(exitUsage, "%w", err)
	}
	return at, nil
}

// siteOf is chooseSite for a command that runs: the root command has refused a wrong choice.
func siteOf(cmd *cobra.Command) site.Site {
	at, _ := chooseSite(cmd)
	return at
}

// errUnknownInstance says why the sidecar of an instance cannot be found. The default address would be another cluster's.
func errUnknownInstance(at site.Site) error {
	if at.IsConfigured() {
		return coded(exitUsage, "cannot read %s, or it has errors: run this command as root or as the sidecar's user, or name the sidecar with --addr", at.ConfigFile())
	}
	if names := site.InstanceNames(); len(names) > 0 {
		return coded(exitUsage, "this machine has no %s: it has %s", at, strings.Join(names, ", "))
	}
	return coded(exitUsage, "this machine has no %s, nor any other named one", at)
}
