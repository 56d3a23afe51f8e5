package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

func logCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "log",
		Short: "Read the log that all regions share, or the log files of one sidecar",
		Args:  usage(cobra.NoArgs),
		RunE:  func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(logReadCommand(a), logVerifyCommand(), logDumpCommand())
	return cmd
}

func logReadCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "read",
		Short: "Print log entries",
		Long: `Print the chosen entries of the log in slot order, including void ones, from the first
region that can read it. With -o json every entry is one line of JSON.`,
		Example: `  paxosctl log read
  paxosctl log read --from 4711 --limit 1 --changes
  paxosctl log read --shard eu
  paxosctl log read --follow -o json | jq 'select(.verdict == "void")'`,
		Args: usage(cobra.NoArgs),
	}
	request := &adminpb.LogReadRequest{InParts: true}
	cmd.Flags().Uint64Var(&request.From, "from", 0, "first `slot`; 0: the oldest in the log")
	cmd.Flags().Uint32Var(&request.Limit, "limit", 0, "print at most this many entries; 0: no limit")
	cmd.Flags().BoolVar(&request.Changes, "changes", false, "print every changed row")
	cmd.Flags().BoolVar(&request.Follow, "follow", false, "wait for new entries at the end")
	cmd.Flags().StringVar(&request.Shard, "shard", admin.MainShard, "`name` of the shard whose log is read")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return readLog(cmd, a, request, *output)
	}
	return cmd
}

func readLog(cmd *cobra.Command, a *addressing, request *adminpb.LogReadRequest, output format) error {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return err
	}
	var refused error
	for len(endpoints) > 0 {
		answers := ask(cmd.Context(), endpoints, first, func(ctx context.Context, c adminpb.AdminClient) (*adminpb.VersionResponse, error) {
			return c.Version(ctx, &adminpb.VersionRequest{})
		})
		at := slices.IndexFunc(answers, func(a answered[*adminpb.VersionResponse]) bool { return a.err == nil })
		if at < 0 {
			return cmp.Or(refused, unreachable(answers))
		}
		begun, err := readLogAt(cmd, endpoints[at], request, output)
		if begun || err == nil {
			return err
		}
		// It may be starting or being seeded, or have truncated its log further than others.
		refused = cmp.Or(refused, err)
		endpoints = slices.Delete(endpoints, at, at+1)
	}
	return refused
}

// readLogAt prints the log of one region. begun says that a part of it is printed.
func readLogAt(cmd *cobra.Command, at endpoint, request *adminpb.LogReadRequest, output format) (begun bool, err error) {
	conn, err := dial(at)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	stream, err := adminpb.NewAdminClient(conn).LogRead(cmd.Context(), request)
	if err != nil {
		return false, fromRPC("read the log", err)
	}
	out := cmd.OutOrStdout()
	for ; ; begun = true {
		e, err := stream.Recv()
		if !begun && output == formatTable && (err == nil || errors.Is(err, io.EOF)) {
			if err := printEntryHeading(out); err != nil {
				return true, err
			}
		}
		if errors.Is(err, io.EOF) {
			return begun, nil
		}
		if cmd.Context().Err() != nil && status.Code(err) == codes.Canceled {
			return begun, nil // the user stopped the command
		}
		if err != nil {
			return begun, fromRPC("read the log", err)
		}
		if err := printWithChanges(out, output, e, stream.Recv); err != nil {
			return true, err
		}
	}
}

// printWithChanges prints an entry. The changes of a large transaction follow in further messages, which it takes from next
// and prints as they come. In JSON the entry is one object on one line all the same.
func printWithChanges(out io.Writer, output format, e *adminpb.LogEntry, next func() (*adminpb.LogEntry, error)) error {
	w := bufio.NewWriter(out) // Flush returns the first error of a write.
	v := admin.EntryViewOf(e)
	v.Changes = nil
	before, end := `,"changes":[`, ""
	if output == formatJSON {
		object, err := json.Marshal(v)
		if err != nil {
			return err
		}
		w.Write(object[:len(object)-1])
		end = "}\n"
	} else if err := printEntry(w, v); err != nil {
		return err
	}
	for {
		for _, change := range e.GetChanges() {
			if output == formatJSON {
				quoted, _ := json.Marshal(change) // That never fails for a string.
				fmt.Fprintf(w, "%s%s", before, quoted)
				before, end = ",", "]}\n"
			} else {
				fmt.Fprintf(w, "          %s\n", change)
			}
		}
		if !e.GetMore() {
			w.WriteString(end)
			return w.Flush()
		}
		err := w.Flush()
		if err != nil {
			return err
		}
		if e, err = next(); err != nil {
			return fromRPC(fmt.Sprintf("read the rest of slot %d", v.Slot), err)
		}
	}
}

// The columns have fixed widths, because entries are printed as they arrive.
const entryColumns = "%8s  %-11s  %-9s  %-8s  %6s  %-8s  %-23s  %10s  %9s  %s"

func printEntryHeading(w io.Writer) error {
	_, err := fmt.Fprintf(w, entryColumns+"\n", "SLOT", "KIND", "VERDICT", "TERM", "NUMBER", "REGION", "TIME", "XID", "BYTES", "WHAT")
	return err
}

func printEntry(w io.Writer, v admin.EntryView) error {
	when, xid, number := "-", "-", "-"
	if v.Time != nil {
		when = v.Time.Format("2006-01-02 15:04:05.000")
	}
	if v.Xid != 0 {
		xid = fmt.Sprint(v.Xid)
	}
	if v.Number != 0 {
		number = fmt.Sprint(v.Number)
	}
	var what []string
	if v.DatabaseID != "" {
		what = append(what, "in database "+printable(cmp.Or(v.Database, v.DatabaseID)))
	}
	for _, t := range v.Tables {
		what = append(what, fmt.Sprintf("%s: %d", t.Table, t.Rows))
	}
	if v.Detail != "" {
		what = append(what, v.Detail)
	}
	if v.Trace != "" {
		what = append(what, "trace "+v.Trace)
	}
	line := fmt.Sprintf(entryColumns, fmt.Sprint(v.Slot), v.Kind, v.Verdict, v.Term, number, v.Region, when, xid,
		fmt.Sprint(v.Bytes), strings.Join(what, ", "))
	_, err := fmt.Fprintln(w, strings.TrimRight(line, " "))
	return err
}
