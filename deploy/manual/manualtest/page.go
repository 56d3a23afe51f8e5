package manualtest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
)

const (
	// sandboxCommand is the command whose subcommands the page only lists, with the names of their flags.
	sandboxCommand = "dev"
	// exitCodes begins the paragraph of the help that gets a section of its own.
	exitCodes = "Exit codes:\n"
)

// page writes the reference of a program. It prints each shared flag and each repeated paragraph once.
type page struct {
	strings.Builder
	shared  []flag
	printed map[string]*cobra.Command // the command under which a paragraph stands
}

func reference(root *cobra.Command) string {
	commands := slices.DeleteFunc(descendants(root), func(cmd *cobra.Command) bool { return cmd.Parent().Name() == sandboxCommand })
	p := &page{shared: sharedFlags(commands), printed: map[string]*cobra.Command{}}
	fmt.Fprintf(p, "# %s\n\nThis page is generated from `%[1]s --help`. The help and the manual pages also have examples. "+
		"The flags of a command also hold for its subcommands.\n\n", root.Name())
	p.describe(root)
	var links []string
	for _, cmd := range commands {
		if cmd.Parent() == root {
			links = append(links, fmt.Sprintf("[`%s`](#%s-%[1]s)", cmd.Name(), root.Name()))
		}
	}
	fmt.Fprintf(p, "\nThe commands are %s.\n", strings.Join(links, ", "))
	fmt.Fprintf(p, "\n## Exit codes\n\n```text\n%s\n```\n", exitCodesOf(append([]*cobra.Command{root}, commands...)))
	fmt.Fprintf(p, "\n## Shared flags\n\nEach command names the shared flags that it takes, with their defaults.\n\n```text\n%s\n```\n", columns(p.shared))
	for _, cmd := range commands {
		fmt.Fprintf(p, "\n## %s\n\n", cmd.CommandPath())
		if cmd.Name() == sandboxCommand {
			p.list(cmd)
		} else {
			p.describe(cmd)
		}
	}
	return p.String()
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

// describe writes the help of a command as a code block.
func (p *page) describe(cmd *cobra.Command) {
	var parts []string
	if line := usage(cmd); cmd.HasParent() && line != cmd.CommandPath() {
		parts = append(parts, line)
	}
	for _, text := range paragraphs(cmd) {
		switch first := p.printed[text]; {
		case strings.HasPrefix(text, exitCodes):
		case first != nil:
			words := strings.Fields(text)
			parts = append(parts, fmt.Sprintf("See \"%s …\" under %s.", strings.Join(words[:min(2, len(words))], " "), first.CommandPath()))
		default:
			p.printed[text] = cmd
			parts = append(parts, text)
		}
	}
	var own []flag
	var shared []string
	for _, f := range flagsOf(cmd) {
		switch {
		case !slices.Contains(p.shared, f.withoutDefault()):
			own = append(own, f)
		case f.preset != "":
			shared = append(shared, f.name+"="+f.preset)
		default:
			shared = append(shared, f.name)
		}
	}
	if len(own) > 0 {
		parts = append(parts, columns(own))
	}
	if len(shared) > 0 {
		parts = append(parts, "Shared: "+strings.Join(shared, " "))
	}
	fmt.Fprintf(p, "```text\n%s\n```\n", strings.Join(parts, "\n\n"))
}

// list writes only the names of a command's subcommands and of their flags.
func (p *page) list(parent *cobra.Command) {
	fmt.Fprintf(p, "%s. `%s --help` explains these commands.\n\n```text\n", parent.Short, parent.CommandPath())
	for _, cmd := range descendants(parent) {
		p.WriteString(usage(cmd))
		for _, f := range flagsOf(cmd) {
			p.WriteString(" [" + f.name + "]")
		}
		p.WriteString("\n")
	}
	p.WriteString("```\n")
}

func usage(cmd *cobra.Command) string { return strings.TrimSuffix(cmd.UseLine(), " [flags]") }

func paragraphs(cmd *cobra.Command) []string {
	if cmd.Long == "" {
		return []string{cmd.Short}
	}
	return strings.Split(strings.TrimSpace(cmd.Long), "\n\n")
}

// exitCodesOf returns the first list of exit codes in the help of some commands.
func exitCodesOf(commands []*cobra.Command) string {
	for _, cmd := range commands {
		for _, text := range paragraphs(cmd) {
			if codes, found := strings.CutPrefix(text, exitCodes); found {
				return codes
			}
		}
	}
	return ""
}

// flag is a line of a command's help, such as "-o, --output format   format: table or json (default table)".
type flag struct{ syntax, name, text, preset string }

func (f flag) withoutDefault() flag {
	f.preset = ""
	return f
}

var flagLine = regexp.MustCompile(`^ *((?:-\w, )?(--[\w-]+).*?) {3,}(.*?)(?: \(default ([^ ]+)\))?$`)

// flagsOf returns the flags that a command defines itself.
func flagsOf(cmd *cobra.Command) (flags []flag) {
	for line := range strings.Lines(cmd.LocalFlags().FlagUsages()) {
		m := flagLine.FindStringSubmatch(strings.TrimRight(line, "\n"))
		if m == nil {
			panic("the help of " + cmd.CommandPath() + " has a flag in an unknown form: " + line)
		}
		flags = append(flags, flag{syntax: strings.TrimSuffix(m[1], "[=true|false]"), name: m[2], text: m[3], preset: m[4]})
	}
	return flags
}

// sharedFlags lists the flags that several commands describe in the same words, without their defaults. If flags
// of one name have several descriptions, only the most frequent one is shared.
func sharedFlags(commands []*cobra.Command) []flag {
	uses, usual := map[flag]int{}, map[string]flag{}
	for _, cmd := range commands {
		for _, f := range flagsOf(cmd) {
			f = f.withoutDefault()
			if uses[f]++; uses[f] > uses[usual[f.name]] {
				usual[f.name] = f
			}
		}
	}
	var shared []flag
	for _, f := range usual {
		if uses[f] > 1 {
			shared = append(shared, f)
		}
	}
	slices.SortFunc(shared, func(a, b flag) int { return strings.Compare(a.name, b.name) })
	return shared
}

// columns formats flags as the help does.
func columns(flags []flag) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
	for _, f := range flags {
		if f.preset != "" {
			f.text += " (default " + f.preset + ")"
		}
		fmt.Fprintf(w, "  %s\t%s\n", f.syntax, f.text)
	}
	_ = w.Flush() // a strings.Builder does not fail
	return strings.TrimRight(b.String(), "\n")
}
