package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/tracing/recent"
)

func traceCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "trace SLOT | LSN | --xid XID | --slowest",
		Short: "Show one commit's way through the regions, or list the slowest commits",
		Long: `Show how long a COMMIT waited, the main cause, and the id of its trace. Then show when it
was committed and captured on the leader, proposed, flushed in each region, chosen,
confirmed to the client, and applied in each region, in milliseconds since the first
of these events. Regions that are not needed for the nearest quorum are sent commits a
little later.

--slowest lists the ten commits that have waited longest, of all shards unless you name one.

A plain number is a slot of the log, as paxosctl log read and quorate.log show it. For a
transaction id, as pg_current_xact_id() or txid_current() show it, use --xid: of several
commits with this id the newest is shown. What contains a slash is an LSN: the commit
that ends there is shown, or else the first one after it.

Each region remembers the times of the newest ` + strconv.Itoa(recent.Size) + ` slots since its sidecar started,
and of the newest ` + strconv.Itoa(recent.SizeBeside) + ` of each shard beside main. Of older commits you see what the log
holds.

The times of other regions are corrected by the measured difference between the clocks.
How far they may be wrong, half a round trip at most, is in the column ±.`,
		Example: `  paxosctl trace --slowest
  paxosctl trace 4711
  paxosctl trace --xid 812
  paxosctl trace --shard eu 17
  paxosctl trace 0/19F9700 -o json`,
		Args: usage(cobra.MaximumNArgs(1)),
	}
	a.addFlags(cmd)
	shard := cmd.Flags().String("shard", admin.MainShard, "`name` of the shard whose log has the commit")
	output := addOutputFlag(cmd)
	xid := cmd.Flags().Uint64("xid", 0, "`id` of the transaction")
	slowest := cmd.Flags().Bool("slowest", false, "list the slowest recent commits")
	since := cmd.Flags().Duration("since", 10*time.Minute, "how far back --slowest looks, if the regions remember that much")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case *slowest && (len(args) > 0 || *xid != 0):
			return coded(exitUsage, "--slowest lists commits: give no slot, LSN or --xid with it")
		case *slowest && cmd.Flags().Changed("shard"):
			return listSlowest(cmd, a, *shard, *since, *output == formatJSON)
		case *slowest:
			return listSlowest(cmd, a, "", *since, *output == formatJSON)
		case cmd.Flags().Changed("since"):
			return coded(exitUsage, "--since goes with --slowest")
		}
		request, err := traced(args, *xid)
		if err != nil {
			return err
		}
		request.Shard = *shard
		reply, err := askDiagnosis(cmd, a, "trace the commit", func(ctx context.Context, client diagnosispb.DiagnosisClient) (*diagnosispb.TraceReply, error) {
			return client.Trace(ctx, request)
		})
		if err != nil {
			return err
		}
		v, err := traceViewOf(request, reply)
		if err != nil {
			return err
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), v)
		}
		return printTrace(cmd.OutOrStdout(), v, request, func(text string) string { return again(cmd, text) })
	}
	return cmd
}

// traced reads which commit is meant.
func traced(args []string, xid uint64) (*diagnosispb.TraceRequest, error) {
	switch {
	case (len(args) == 1) == (xid != 0):
		return nil, coded(exitUsage, "which commit? Give one of a slot, an LSN such as 0/19F9700, or --xid; --slowest lists the slowest ones")
	case xid != 0:
		return &diagnosispb.TraceRequest{Xid: xid, All: true}, nil
	case strings.Contains(args[0], "/"):
		lsn, err := pglogrepl.ParseLSN(args[0])
		if err != nil || lsn == 0 {
			return nil, coded(exitUsage, "%q is not an LSN such as 0/19F9700", args[0])
		}
		return &diagnosispb.TraceRequest{Lsn: uint64(lsn), All: true}, nil
	}
	slot, err := strconv.ParseUint(args[0], 10, 64)
	if err != nil || slot == 0 {
		return nil, coded(exitUsage, "%q is neither a slot nor an LSN such as 0/19F9700; for a transaction id use --xid", args[0])
	}
	return &diagnosispb.TraceRequest{Slot: slot, All: true}, nil
}

// diagnosisCall is a question to one sidecar, which asks the others.
type diagnosisCall[T any] func(context.Context, diagnosispb.DiagnosisClient) (T, error)

// askDiagnosis asks the first sidecar that answers. what says what the call does, for errors.
func askDiagnosis[T any](cmd *cobra.Command, a *addressing, what string, call diagnosisCall[T]) (none T, _ error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return none, err
	}
	var failed []answered[T]
	for _, e := range endpoints {
		reply, err := askDiagnosisAt(cmd.Context(), e, call)
		switch status.Code(err) {
		case codes.OK:
			return reply, nil
		case codes.Unavailable, codes.DeadlineExceeded:
		default:
			return none, fromRPC(what, err)
		}
		failed = append(failed, answered[T]{endpoint: e, err: err})
	}
	return none, unreachable(failed)
}

func askDiagnosisAt[T any](ctx context.Context, e endpoint, call diagnosisCall[T]) (none T, _ error) {
	conn, err := dial(e)
	if err != nil {
		return none, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, diagnosis.TraceWithin+diagnosis.AllAnswersWithin)
	defer cancel()
	return call(ctx, diagnosispb.NewDiagnosisClient(conn))
}

func traceViewOf(request *diagnosispb.TraceRequest, reply *diagnosispb.TraceReply) (admin.TraceView, error) {
	v := admin.TraceView{Slot: request.GetSlot(), Events: []admin.EventView{}}
	if e := reply.GetEntry(); e != nil {
		v.Slot, v.Kind, v.Region, v.Verdict, v.EndLSN = e.GetSlot(), e.GetKind(), e.GetRegion(), e.GetVerdict(), pglogrepl.LSN(e.GetEndLsn()).String()
		v.TransactionView = diagnosis.TransactionViewOf(e)
		if e.GetCommittedNs() != 0 {
			at := time.Unix(0, e.GetCommittedNs()).UTC()
			v.Committed = &at
		}
	}
	v.TraceID, v.Wait = diagnosis.TraceID(reply), diagnosis.WaitViewOf(diagnosis.WaitOf(reply.GetPassages()))
	for _, event := range diagnosis.Timeline(v.Region, reply.GetPassages()) {
		v.Events = append(v.Events, admin.EventView{AfterMS: inMilliseconds(event.After), ErrorMS: inMilliseconds(event.Error), Region: event.Region, Event: event.Moment})
	}
	for _, p := range reply.GetPassages() {
		v.Regions = append(v.Regions, admin.PassedView{Region: p.GetRegion(), Applied: p.GetApplied(), Witness: p.GetWitness(), Remembered: len(p.GetMoments()) > 0, Unanswered: plain(p.GetUnanswered())})
	}
	if reply.GetEntry() != nil || len(v.Events) > 0 {
		return v, nil
	}
	held := fmt.Sprintf("slots %d to %d", reply.GetFirst(), reply.GetLast())
	switch {
	case request.GetSlot() > reply.GetLast():
		return v, coded(exitNotHeld, "slot %d is not chosen yet: the log holds %s. For transaction %[1]d: %[3]s", request.GetSlot(), held, byTransaction(request))
	case request.GetSlot() != 0:
		return v, coded(exitNotHeld, "slot %d is too old: the log holds %s. For transaction %[1]d: %[3]s", request.GetSlot(), held, byTransaction(request))
	case reply.GetFirst() > reply.GetLast() && reply.GetLast() > 0: // it is read from the end
		return v, coded(exitError, "the log is empty, or ends with transactions too large to be searched in time. Name the commit by its slot: paxosctl log read lists them")
	case request.GetXid() != 0:
		return v, coded(exitNotHeld, "no commit of transaction %d in %s: it is older, was rolled back, or has written nothing", request.GetXid(), held)
	}
	return v, coded(exitNotHeld, "no commit at or after %v in %s", pglogrepl.LSN(request.GetLsn()), held)
}

func inMilliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// eventTexts say what the events are.
var eventTexts = map[string]string{
	"requested": "COMMIT reached the gateway, or PostgreSQL",
	"returned":  "the wait for remote_apply or the gateway ended: the client had its answer",
	"committed": "PostgreSQL began to write its commit record",
	"answered":  "its leader was lost, and this gateway answered: COMMIT returned",
	"received":  "PostgreSQL began to send it to the sidecar",
	"captured":  "captured: the sidecar has all of it",
	"proposed":  "proposed: sent to the nearest quorum, and a little later to the others",
	"accepted":  "arrived",
	"flushed":   "on disk",
	"chosen":    "chosen: a quorum has it on disk",
	"confirmed": "confirmed to PostgreSQL: COMMIT returned",
	"applied":   "applied to the database",
}

// byTransaction returns the command for the transaction whose id is the slot asked for.
func byTransaction(request *diagnosispb.TraceRequest) string {
	command := "paxosctl trace"
	if shard := request.GetShard(); shard != "" && shard != admin.MainShard {
		command += " --shard " + shard
	}
	return command + " --xid " + strconv.FormatUint(request.GetSlot(), 10)
}

// printWait prints what a commit has changed, and what its client has waited for.
func printWait(w io.Writer, v admin.TraceView) {
	if about := describeTransaction(v.TransactionView); about != "" {
		fmt.Fprintln(w, about)
	}
	if v.Wait == nil {
		return
	}
	text := fmt.Sprintf("COMMIT waited %.1f ms", v.Wait.MS)
	if v.Wait.Cause != "" {
		text += fmt.Sprintf(", %.1f ms of them for %s: %s", v.Wait.CauseMS, v.Wait.Cause, v.Wait.Description)
	}
	if v.Wait.Region != "" {
		text += " (" + v.Wait.Region + ")"
	}
	fmt.Fprintln(w, text)
	if behind := v.Wait.Behind; behind != nil {
		fmt.Fprintf(w, "it waited behind transaction %d: %s\n", behind.Xid, cmp.Or(describeTransaction(*behind), "no commit of it is remembered"))
	}
}

// describeTransaction lists what is known of a transaction besides its id.
func describeTransaction(t admin.TransactionView) string {
	var facts []string
	if t.Database != "" {
		facts = append(facts, "database "+printable(t.Database))
	}
	if t.Bytes != 0 {
		facts = append(facts, fmt.Sprintf("rows %d, bytes %d", t.Rows, t.Bytes))
	}
	if t.TraceID != "" {
		facts = append(facts, "trace "+t.TraceID)
	}
	return strings.Join(facts, ", ")
}

// printTrace prints the timeline that answers request.
func printTrace(w io.Writer, v admin.TraceView, request *diagnosispb.TraceRequest, pasteable func(string) string) error {
	title := fmt.Sprintf("slot %d", v.Slot)
	if v.Kind != "" {
		title += fmt.Sprintf(": %s of region %s, %s", v.Kind, v.Region, v.Verdict)
	}
	if v.Xid != 0 {
		title += fmt.Sprintf(", transaction id %d, ends at %s", v.Xid, v.EndLSN)
	}
	if v.Committed != nil {
		title += ", committed " + v.Committed.Format("2006-01-02 15:04:05.000 MST")
	}
	fmt.Fprintln(w, title)
	printWait(w, v)
	if request.GetSlot() != 0 {
		fmt.Fprintf(w, "(a plain number is a slot; for transaction %d: %s)\n", v.Slot, pasteable(byTransaction(request)))
	}
	fmt.Fprintln(w)
	if len(v.Events) > 0 {
		rows := [][]string{{"      MS", "    ±", "REGION", "EVENT"}}
		for _, e := range v.Events {
			within := "    -"
			if e.ErrorMS > 0 {
				within = fmt.Sprintf("%5.1f", e.ErrorMS)
			}
			rows = append(rows, []string{fmt.Sprintf("%8.1f", e.AfterMS), within, e.Region, eventTexts[e.Event]})
		}
		if err := printTable(w, rows); err != nil {
			return err
		}
	} else {
		fmt.Fprintf(w, "No region remembers the times of this slot: each keeps those of the newest %d slots since its sidecar\nstarted, and of the newest %d of each shard beside main. Above is what the log still knows.\n", recent.Size, recent.SizeBeside)
	}
	for _, r := range v.Regions {
		state := "its database does not have it"
		switch {
		case r.Remembered:
			continue
		case r.Unanswered != "":
			state = r.Unanswered
		case r.Witness:
			state = "it has no database"
		case r.Applied:
			state = "its database has it"
		}
		if _, err := fmt.Fprintf(w, "%s: no times; %s\n", r.Region, printable(oneLine.Replace(state))); err != nil {
			return err
		}
	}
	return nil
}
