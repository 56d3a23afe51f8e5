package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/user"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"

	"quorate/sidecar/status/history"
	"quorate/sidecar/status/history/historypb"
)

func historyCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "history",
		Short: "Show who changed what, when and why",
		Long: `Show the commands that have changed the cluster or tried to, oldest first. WHO is the name
in the operator's certificate or, without TLS, what paxosctl reported of itself. Each of
these commands takes --reason. In SQL: quorate.history.`,
		Example: "  paxosctl history\n  paxosctl history --limit 0 -o json",
		Args:    usage(cobra.NoArgs),
	}
	a.addFlags(cmd)
	limit := cmd.Flags().Uint32("limit", 50, "`number` of acts to show; 0: all")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		reply, err := listHistory(cmd, a, *limit)
		if err != nil {
			return err
		}
		acts, err := history.Decode(reply.Acts)
		if err != nil {
			return err
		}
		if len(reply.Silent) > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "no answer from %s: what was done there last may be missing\n", strings.Join(reply.Silent, ", "))
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), append([]history.Act{}, acts...))
		}
		rows := [][]string{{"TIME", "WHO", "REGION", "COMMAND", "REASON", "OUTCOME"}}
		for _, act := range acts {
			who, outcome := cmp.Or(act.Client, "unknown")+" (no certificate)", string(act.Outcome)
			if act.Role != "" {
				who = strings.TrimSpace(act.Name + " (" + act.Role + ")")
			}
			if act.Error != "" {
				outcome += ": " + act.Error
			}
			rows = append(rows, []string{act.Time.UTC().Format(time.RFC3339), who, act.Region, act.Command, dash(act.Reason), outcome})
		}
		return printTable(cmd.OutOrStdout(), rows)
	}
	return cmd
}

// listHistory returns the answer of the region that has reached most others.
func listHistory(cmd *cobra.Command, a *addressing, limit uint32) (best *historypb.ListReply, err error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return nil, err
	}
	complete := func(answers []answered[*historypb.ListReply]) bool {
		return slices.ContainsFunc(answers, func(a answered[*historypb.ListReply]) bool { return a.err == nil && len(a.value.Silent) == 0 })
	}
	answers := askOver(cmd.Context(), endpoints, complete, func(ctx context.Context, conn *grpc.ClientConn) (*historypb.ListReply, error) {
		return historypb.NewHistoryClient(conn).List(ctx, &historypb.ListRequest{Limit: limit})
	})
	for _, answer := range answers {
		if answer.err == nil && (best == nil || len(answer.value.Silent) < len(best.Silent)) {
			best = answer.value
		}
	}
	if best != nil {
		return best, nil
	}
	return nil, unreachable(answers)
}

// addReasonFlag adds the flag --reason, which describeCalls reads.
func addReasonFlag(cmd *cobra.Command) {
	cmd.Flags().String("reason", "", "`text` for the history: why you do this")
}

// describeCalls has all calls of a command carry what the history records of it.
func describeCalls(cmd *cobra.Command, args []string) {
	reason := ""
	if f := cmd.Flag("reason"); f != nil {
		reason = f.Value.String()
	}
	name := fmt.Sprint(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, _ := os.Hostname() // empty if it is not known
	cmd.SetContext(history.Describe(cmd.Context(), name+"@"+host, commandLine(cmd, args), reason))
}

// unrecordedFlags say how the cluster is reached or the result is printed, or are recorded by themselves.
var unrecordedFlags = []string{"dir", instanceFlag, "addr", "cert", "key", "ca", "allow-plain", "output", "reason"}

var (
	secretName    = regexp.MustCompile(`(?i)token|secret|password`)
	passwordInURL = regexp.MustCompile(`(://[^/:@]*:).*@`)
)

// commandLine returns a command as the history shows it: without secrets, and without the
// arguments of another program, which may be some.
func commandLine(cmd *cobra.Command, args []string) string {
	words := []string{cmd.CommandPath()}
	own, program := args, ""
	if at := cmd.ArgsLenAtDash(); at >= 0 && at < len(args) {
		own, program = args[:at], args[at]
	}
	for _, arg := range own {
		words = append(words, withoutSecret(arg))
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		for _, value := range values {
			switch {
			case slices.Contains(unrecordedFlags, f.Name):
			case f.Value.Type() == "bool" && value == "true":
				words = append(words, "--"+f.Name)
			case secretName.MatchString(f.Name):
				words = append(words, "--"+f.Name+"=***")
			default:
				words = append(words, "--"+f.Name+"="+withoutSecret(value))
			}
		}
	})
	if program != "" {
		words = append(words, "--", withoutSecret(program), "...")
	}
	return strings.Join(words, " ")
}

// withoutSecret quotes a value. It hides a password in a URL, and all that follows a key such as password=.
func withoutSecret(value string) string {
	if at := secretName.FindStringIndex(value); at != nil {
		if i := strings.IndexByte(value[at[1]:], '='); i >= 0 {
			value = value[:at[1]+i+1] + "***"
		}
	}
	return inShell(passwordInURL.ReplaceAllString(value, "$1***@"))
}
