package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestHelpBeginsWithExamplesAndRepeatsNothing(t *testing.T) {
	root := newRootCommand()
	if help := helpOf(root); !strings.Contains(help, commonHelp) || !strings.Contains(help, tasks[0].title) {
		t.Errorf("the help of paxosctl is:\n%s", help)
	}
	var check func(parent *cobra.Command)
	check = func(parent *cobra.Command) {
		for _, cmd := range parent.Commands() {
			if !cmd.IsAvailableCommand() {
				continue
			}
			if parent == root && cmd.GroupID == "" {
				t.Errorf("%s is under no heading: add it to tasks", cmd.CommandPath())
			}
			if !cmd.HasSubCommands() && !cmd.HasExample() {
				t.Errorf("%s has no example", cmd.CommandPath())
			}
			help := helpOf(cmd)
			if cmd.HasExample() && !strings.HasPrefix(help, "Examples:\n") || strings.Count(help, "Examples:\n") > 1 {
				t.Errorf("the help of %s should have its examples once, at the start:\n%s", cmd.CommandPath(), help)
			}
			if strings.Contains(help, certificateHelp) || strings.Contains(help, exitCodesHelp) {
				t.Errorf("the help of %s repeats that of paxosctl", cmd.CommandPath())
			}
			check(cmd)
		}
	}
	check(root)
}
