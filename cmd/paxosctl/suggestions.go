package main

import "github.com/spf13/cobra"

// suggestions are hidden commands under the names that other tools use. Each one fails, and names the command to use.
func suggestions() []*cobra.Command {
	const transfer = "To choose the leader: paxosctl leader transfer --to REGION"
	suggest := func(name, advice string) *cobra.Command {
		return &cobra.Command{Use: name, Hidden: true, DisableFlagParsing: true, RunE: func(*cobra.Command, []string) error {
			return coded(exitUsage, "unknown command %q\n%s", name, advice)
		}}
	}
	return []*cobra.Command{
		suggest("switchover", transfer),
		suggest("failover", "The regions replace a failed leader by themselves.\n"+transfer+"\nIf a majority is lost for good: paxosctl recover plan --lost REGIONS"),
	}
}
