package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/admin/admintest"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// witnessed is a sidecar that knows one commit, in slot 7, and whose log holds slots 3
// to 9.
type witnessed struct {
	diagnosispb.UnimplementedDiagnosisServer
}

func (witnessed) Trace(_ context.Context, r *diagnosispb.TraceRequest) (*diagnosispb.TraceReply, error) {
	reply := &diagnosispb.TraceReply{First: 3, Last: 9}
	if r.GetXid() == 6 {
		reply.First = 10 // nothing was searched
	}
	if r.GetSlot() != 7 && r.GetXid() != 812 && r.GetLsn() != 0x1_0000_00ff {
		return reply, nil
	}
	at := time.Date(2026, 11, 23, 3, 4, 5, 678_900_000, time.UTC)
	moment := func(name string, after time.Duration) *diagnosispb.Moment {
		return &diagnosispb.Moment{Name: name, AtNs: at.Add(after).UnixNano()}
	}
	reply.Entry = &diagnosispb.Entry{Slot: 7, Kind: "transaction", Region: "r1", Verdict: "effective", Xid: 812, EndLsn: 0x1_0000_00ff, CommittedNs: at.UnixNano(),
		Database: "shop", Rows: 1, Bytes: 96}
	reply.Passages = []*diagnosispb.Passage{
		{Region: "r1", Applied: true, Clock: &diagnosispb.Offset{}, Wait: behindBulkJob, Moments: []*diagnosispb.Moment{
			moment("committed", -2*time.Second), moment("received", 0), moment("captured", 100*time.Microsecond), moment("proposed", 200*time.Microsecond), moment("flushed", time.Millisecond),
			moment("chosen", 25*time.Millisecond), moment("confirmed", 25*time.Millisecond)}},
		{Region: "r2", Applied: true, Clock: &diagnosispb.Offset{AheadNs: 5e6, ErrorNs: 12.5e6}, Moments: []*diagnosispb.Moment{
			moment("accepted", 17*time.Millisecond), moment("flushed", 18*time.Millisecond), moment("applied", 60*time.Millisecond)}},
		{Region: "r3", Applied: true},
		{Region: "r4", Unanswered: "does not answer: connection refused"},
	}
	return reply, nil
}

var behindBulkJob = &diagnosispb.Wait{
	TotalNs: 2025e6, Cause: "earlier_commit", Description: "an earlier commit had to be confirmed first", CauseNs: 1990e6, TraceId: "0af7651916cd43dd8448eb211c80319c",
	Behind: &diagnosispb.Entry{Xid: 811, Database: "shop", Rows: 300000, Bytes: 21e6},
}

func (witnessed) Slowest(context.Context, *diagnosispb.SlowestRequest) (*diagnosispb.SlowestReply, error) {
	return &diagnosispb.SlowestReply{
		Commits: []*diagnosispb.SlowCommit{
			{Region: "r1", Shard: "main", AgeNs: 75e9, Wait: behindBulkJob, Entry: &diagnosispb.Entry{Slot: 7, Xid: 812, Database: "shop", Rows: 1, Bytes: 96, TraceId: behindBulkJob.GetTraceId()}},
			{Region: "r2", Shard: "eu", AgeNs: 2e9, Wait: &diagnosispb.Wait{TotalNs: 4e6}, Entry: &diagnosispb.Entry{Slot: 3, Xid: 700}},
		},
		Unanswered:  map[string]string{"r4": "does not answer: connection refused"},
		ForgottenNs: 520e9,
	}, nil
}

func TestTrace(t *testing.T) {
	c := admintest.StartWith(t, func(cfg *adminserver.Config) {
		cfg.Register = func(server *grpc.Server) { diagnosispb.RegisterDiagnosisServer(server, witnessed{}) }
	}, "r1", "r2")
	dir := sandboxOf(t, c, "r1", "r2")
	for file, args := range map[string][]string{
		"trace_slot.txt":     {"7"},
		"trace_slowest.txt":  {"--slowest"},
		"trace_slowest.json": {"--slowest", "-o", "json"},
		"trace_xid.txt":      {"--xid", "812"},
		"trace_lsn.json":     {"1/FF", "-o", "json"},
	} {
		out, err := run(t, append([]string{"trace", "--dir", dir}, args...)...)
		if err != nil {
			t.Errorf("%s: %v", file, err)
		}
		golden(t, file, whereAsked.ReplaceAllString(out, ""))
	}
	for _, tc := range []struct {
		args []string
		code int
		says string
	}{
		{nil, exitUsage, "which commit?"},
		{[]string{"7", "--xid", "812"}, exitUsage, "which commit?"},
		{[]string{"7", "--slowest"}, exitUsage, "give no slot"},
		{[]string{"7", "--since", "1m"}, exitUsage, "goes with --slowest"},
		{[]string{"--slowest", "--since", "0s"}, exitUsage, "positive time"},
		{[]string{"0"}, exitUsage, "neither a slot"},
		{[]string{"1/xyz"}, exitUsage, "not an LSN"},
		{[]string{"2"}, exitNotHeld, "too old: the log holds slots 3 to 9. For transaction 2: paxosctl trace --xid 2"},
		{[]string{"--shard", "eu", "2"}, exitNotHeld, "For transaction 2: paxosctl trace --shard eu --xid 2"},
		{[]string{"812"}, exitNotHeld, "not chosen yet: the log holds slots 3 to 9. For transaction 812: paxosctl trace --xid 812"},
		{[]string{"--xid", "5"}, exitNotHeld, "no commit of transaction 5"},
		{[]string{"--xid", "6"}, exitError, "too large to be searched in time. Name the commit by its slot"},
		{[]string{"0/1"}, exitNotHeld, "no commit at or after 0/1"},
	} {
		_, err := run(t, append([]string{"trace", "--dir", dir}, tc.args...)...)
		if exitCode(err) != tc.code || err == nil || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%q: exit code %d, %v", tc.args, exitCode(err), err)
		}
	}
	c.Stop("r1")
	if _, err := run(t, "trace", "--dir", dir, "7"); err != nil {
		t.Errorf("without the first sidecar: %v", err)
	}
	c.Stop("r2")
	if _, err := run(t, "trace", "--dir", dir, "7"); exitCode(err) != exitUnreachable {
		t.Errorf("without any sidecar: %v", err)
	}
}
