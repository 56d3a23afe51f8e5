// Package manualtest keeps a program's page in docs/reference equal to the help texts of its commands.
package manualtest

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// CheckReference compares the program's page with its commands. With rewrite it writes the page
// first. The caller's package must be cmd/PROGRAM.
func CheckReference(t *testing.T, root *cobra.Command, rewrite bool) {
	t.Helper()
	path, want := "../../docs/reference/"+root.Name()+".md", reference(root)
	if rewrite {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s differs from the help texts; run: go test ./cmd/%s -run TestReference -rewrite", path, root.Name())
	}
}

func reference(root *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# %s\n\nThis page is generated from the texts that `%[1]s --help` prints. The flags of a command also hold for the commands below it.\n\n", root.Name())
	commands := descendants(root)
	common := commonParagraphs(commands)
	describe(&b, root, common)
	if len(common) > 0 {
		fmt.Fprintf(&b, "\nThe help of most commands repeats these paragraphs:\n\n```text\n%s\n```\n", strings.Join(common, "\n\n"))
	}
	b.WriteString("\n| command | purpose |\n|---|---|\n")
	for _, cmd := range commands {
		fmt.Fprintf(&b, "| [`%s`](#%s) | %s |\n", cmd.CommandPath(), strings.ReplaceAll(cmd.CommandPath(), " ", "-"), cmd.Short)
	}
	for _, cmd := range commands {
		fmt.Fprintf(&b, "\n## %s\n\n", cmd.CommandPath())
		describe(&b, cmd, common)
	}
	return b.String()
}

// commonParagraphs lists the paragraphs that more than half of the commands have in their help.
func commonParagraphs(commands []*cobra.Command) []string {
	var common []string
	seen := map[string]int{}
	for _, cmd := range commands {
		for _, p := range paragraphs(cmd) {
			if seen[p]++; seen[p] == len(commands)/2+1 {
				common = append(common, p)
			}
		}
	}
	return common
}

// descendants lists the commands below parent that its help shows, each before its own descendants.
func descendants(parent *cobra.Command) []*cobra.Command {
	var all []*cobra.Command
	for _, cmd := range parent.Commands() {
		if cmd.IsAvailableCommand() {
			all = append(append(all, cmd), descendants(cmd)...)
		}
	}
	return all
}

// describe writes the help of cmd as a code block, without the paragraphs in known.
func describe(b *strings.Builder, cmd *cobra.Command, known []string) {
	parts := slices.DeleteFunc(paragraphs(cmd), func(p string) bool { return slices.Contains(known, p) })
	if cmd.Runnable() {
		parts = append(parts, "Usage:\n  "+cmd.UseLine())
	}
	if cmd.HasExample() {
		parts = append(parts, "Examples:\n"+cmd.Example)
	}
	if cmd.HasAvailableLocalFlags() {
		parts = append(parts, "Flags:\n"+strings.TrimRight(cmd.LocalFlags().FlagUsages(), "\n"))
	}
	fmt.Fprintf(b, "```text\n%s\n```\n", strings.Join(parts, "\n\n"))
}

func paragraphs(cmd *cobra.Command) []string {
	if cmd.Long == "" {
		return []string{cmd.Short}
	}
	return strings.Split(strings.TrimSpace(cmd.Long), "\n\n")
}
