package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

const (
	rootSummary = "Show and control a Quorate cluster, or run one on this machine"
	// commonHelp holds for every command. Only the help of paxosctl itself prints it.
	commonHelp = addressingHelp + "\n\n" + exitCodesHelp
)

// tasks has the headings under which paxosctl --help lists the commands.
var tasks = []struct {
	title    string
	commands []string
}{
	{"See how the cluster is doing:", []string{"status", "doctor", "console", "history", "version"}},
	{"Change the cluster:", []string{"leader", "member", "cluster", "database", "shard", "slot", "cert"}},
	{"Protect and repair data:", []string{"backup", "verify", "replay", "recover"}},
	{"Look at commits:", []string{"trace", "log"}},
	{"Try it out:", []string{"dev"}},
}

// arrangeHelp groups the commands of root by task, and makes the help of each begin with its examples.
func arrangeHelp(root *cobra.Command) {
	for _, task := range tasks {
		root.AddGroup(&cobra.Group{ID: task.title, Title: task.title})
		for _, cmd := range root.Commands() {
			if slices.Contains(task.commands, cmd.Name()) {
				cmd.GroupID = task.title
			}
		}
	}
	root.SetHelpFunc(func(cmd *cobra.Command, _ []string) { fmt.Fprintln(cmd.OutOrStdout(), helpOf(cmd)) })
}

func helpOf(cmd *cobra.Command) string {
	examples := cmd.Example
	cmd.Example = "" // The usage would repeat them.
	usage := strings.TrimSpace(cmd.UsageString())
	cmd.Example = examples
	if !cmd.HasParent() {
		return strings.Join([]string{rootSummary, usage, commonHelp}, "\n\n")
	}
	parts := []string{strings.TrimSpace(cmp.Or(cmd.Long, cmd.Short)), usage, `"paxosctl --help" says which cluster answers, which certificate is used, and what the exit codes mean.`}
	if examples != "" {
		parts = slices.Insert(parts, 0, "Examples:\n"+examples)
	}
	return strings.Join(parts, "\n\n")
}
