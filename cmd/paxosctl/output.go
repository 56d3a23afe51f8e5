package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"golang.org/x/text/width"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/outage"
)

// The exit codes, the same for every command; see exitCodesHelp.
const (
	exitOK          = 0
	exitError       = 1
	exitUsage       = 2
	exitNoLeader    = 3
	exitUnreachable = 4
	exitNotHeld     = 5
	exitDamaged     = 6
	exitDifferent   = 7
	exitFindings    = 8
	exitGivenUp     = 9
	exitSignal      = 128 // and the signal's number: of a command that paxosctl ran
)

const exitCodesHelp = `Exit codes:
  0  done
  1  an error, printed on stderr
  2  wrong usage
  3  no region leads at the moment
  4  no region's sidecar answers
  5  the log does not hold the slot or transaction asked for
  6  the files of a log, or backups, are damaged
  7  regions differ
  8  paxosctl doctor found something
  9  the leader gave up a transfer of leadership, and leads on: try again`

// codedError is an error with its own exit code.
type codedError struct {
	code int
	err  error
}

func (e *codedError) Error() string { return e.err.Error() }
func (e *codedError) Unwrap() error { return e.err }

func coded(code int, format string, args ...any) error {
	return &codedError{code: code, err: fmt.Errorf(format, args...)}
}

// exitCode returns the exit code for err.
func exitCode(err error) int {
	if err == nil {
		return exitOK
	}
	if c, ok := errors.AsType[*codedError](err); ok {
		return c.code
	}
	// Usage errors that cobra finds itself have no type.
	for _, usage := range []string{"unknown command", "unknown flag", "unknown shorthand", "required flag", "invalid argument", "flag needs an argument", "accepts "} {
		if strings.HasPrefix(err.Error(), usage) {
			return exitUsage
		}
	}
	return exitError
}

// fromRPC turns an error of the administrative service into one with an exit code and a
// plain message.
func fromRPC(doing string, err error) error {
	s, ok := status.FromError(err)
	if !ok {
		return fmt.Errorf("%s: %w", doing, err)
	}
	code := exitError
	switch s.Code() {
	case codes.Unavailable:
		code = exitUnreachable
	case codes.NotFound:
		code = exitNoLeader
	case codes.OutOfRange:
		code = exitNotHeld
	}
	if admin.ReasonOf(err).GetCode() == admin.ReasonNotTransferred {
		code = exitGivenUp
	}
	message := plain(s.Message())
	if s.Code() == codes.DeadlineExceeded && message == outage.TimedOut {
		message = "it did not end in time, and may have happened all the same"
	}
	if message != s.Message() && s.Code() == codes.Unavailable {
		message = "its sidecar does not answer: " + message
	}
	return &answerError{coded(code, "%s: %s", doing, message), admin.ReasonOf(err)}
}

// answerError is a sidecar's refusal in plain words. It implements admin.Explained.
type answerError struct {
	error
	reason *adminpb.Reason
}

func (e *answerError) Unwrap() error           { return e.error }
func (e *answerError) Reason() *adminpb.Reason { return e.reason }

// plain is outage.Plain. Older sidecars send their messages as gRPC has worded them.
func plain(message string) string { return outage.Plain(message) }

// usage gives errors in a command's arguments exit code 2, and says what would be right.
func usage(check cobra.PositionalArgs) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		err := check(cmd, args)
		if err == nil {
			return nil
		}
		if !cmd.HasAvailableSubCommands() {
			if strings.HasPrefix(err.Error(), "unknown command") { // what cobra says of any argument
				err = fmt.Errorf("argument %q is one too many", args[0])
			}
			return coded(exitUsage, "%w\nUsage: %s", err, cmd.UseLine())
		}
		var names []string
		for _, c := range cmd.Commands() {
			if c.IsAvailableCommand() {
				names = append(names, c.Name())
			}
		}
		return coded(exitUsage, "%w: there is %s", err, strings.Join(names, ", "))
	}
}

// flagError says where the flags are listed.
func flagError(cmd *cobra.Command, err error) error {
	said := err.Error()
	if said == "unknown flag: --json" && cmd.Flag("output") != nil {
		said += ": use -o json"
	}
	return coded(exitUsage, "%s\nFor all flags: %s --help", said, cmd.CommandPath())
}

// called is how the shell finds this program: paxosctl or, in a clone of the repository, a path.
var called = "paxosctl"

// ownCommand matches a command of this program that has no path yet.
var ownCommand = regexp.MustCompile(`(^|[^/])\bpaxosctl (backup|cert|cluster|console|database|dev|doctor|history|leader|log|member|recover|replay|shard|slot|status|trace|verify|version)\b`)

// asCalled returns a text whose commands of this program, such as "paxosctl status", can be
// pasted into the shell.
func asCalled(text string) string {
	return ownCommand.ReplaceAllString(text, "${1}"+strings.ReplaceAll(called, "$", "$$")+" ${2}")
}

// again returns a text whose commands concern the cluster that cmd asked.
func again(cmd *cobra.Command, text string) string {
	return withFlags(cmd, siteOf(cmd).Rewrite(text))
}

// withFlags gives the commands of this program in a text the flags of cmd that say where the
// cluster is, unless they have them.
func withFlags(cmd *cobra.Command, text string) string {
	var b strings.Builder
	for {
		at := ownCommand.FindStringSubmatchIndex(text)
		if at == nil {
			return asCalled(b.String() + text)
		}
		hinted, end := cmd.Root(), at[4]
		for {
			word := nextWord.FindString(text[end:])
			i := slices.IndexFunc(hinted.Commands(), func(c *cobra.Command) bool { return c.Name() == strings.TrimSpace(word) })
			if i < 0 {
				break
			}
			hinted, end = hinted.Commands()[i], end+len(word)
		}
		before := text[:at[3]]
		b.WriteString(text[:end])
		text = text[end:]
		if strings.HasSuffix(before, "Usage: ") || strings.HasPrefix(hinted.CommandPath(), "paxosctl cert") { // which asks no cluster
			continue
		}
		if strings.HasSuffix(before, " -- ") { // kubectl exec runs it beside its sidecar
			continue
		}
		given, _, _ := strings.Cut(text, "`")
		given, _, _ = strings.Cut(given, "\n")
		if instance := siteOf(cmd).Instance; instance != "" && !strings.Contains(given, "--"+instanceFlag) && !strings.HasPrefix(hinted.CommandPath(), "paxosctl dev") {
			b.WriteString(" --" + instanceFlag + "=" + instance)
		}
		if strings.Contains(given, "# on ") { // another machine
			continue
		}
		for _, name := range []string{"dir", "addr", "cert", "key", "ca", "allow-plain"} {
			if f := cmd.Flag(name); f != nil && f.Changed && hinted.Flag(name) != nil && !strings.Contains(given, "--"+name) {
				b.WriteString(" --" + name + "=" + inShell(f.Value.String()))
			}
		}
	}
}

var nextWord = regexp.MustCompile(`^ ?[a-z]+`)

// inShell quotes a value that the shell would not take as it is.
func inShell(value string) string {
	if plainValue.MatchString(value) {
		return value
	}
	return "'" + strings.ReplaceAll(value, "'", `'\''`) + "'"
}

var plainValue = regexp.MustCompile(`^[\w./:,@%+=-]+$`)

// format is the output format: table or json.
type format string

const (
	formatTable format = "table"
	formatJSON  format = "json"
)

func (f *format) String() string { return string(*f) }
func (f *format) Type() string   { return "format" }

func (f *format) Set(s string) error {
	switch format(s) {
	case formatTable, formatJSON:
		*f = format(s)
		return nil
	}
	return fmt.Errorf("%q: use table or json", s)
}

// addOutputFlag adds the flag -o.
func addOutputFlag(cmd *cobra.Command) *format {
	f := formatTable
	cmd.Flags().VarP(&f, "output", "o", "`format`: table or json")
	return &f
}

// addShardFlag adds the flag --shard.
func addShardFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("shard", admin.MainShard, "`name` of the shard")
}

func printJSON(w io.Writer, v any) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(v)
}

// oneLine joins the lines of messages from PostgreSQL.
var oneLine = strings.NewReplacer(":\n\t", ": ", "\n\t", "; ", ":\n", ": ", "\n", "; ")

// printTable aligns rows, the first of which is the heading.
func printTable(w io.Writer, rows [][]string) error {
	var aligned strings.Builder
	t := tabwriter.NewWriter(&aligned, 0, 0, 2, ' ', 0)
	for _, row := range rows {
		if _, err := fmt.Fprintln(t, fillWide(oneLine.Replace(strings.Join(row, "\t")))); err != nil {
			return err
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	_, err := io.WriteString(w, strings.ReplaceAll(aligned.String(), filler, ""))
	return err
}

// filler is a code point that Unicode keeps out of all texts.
const filler = "\uFFFF"

// fillWide adds a filler to each character that takes two columns of a terminal, because tabwriter counts characters.
func fillWide(s string) string {
	var b strings.Builder
	for _, r := range s {
		b.WriteRune(r)
		if kind := width.LookupRune(r).Kind(); kind == width.EastAsianWide || kind == width.EastAsianFullwidth {
			b.WriteString(filler)
		}
	}
	return b.String()
}
