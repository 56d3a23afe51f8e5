package main

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/admin/admintest"
)

func TestFewVotersLeft(t *testing.T) {
	m := paxosgroup.Membership{Members: []paxosgroup.Member{
		{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "r2", Kind: paxosgroup.Voter}, {ID: 3, Region: "r3", Kind: paxosgroup.Voter},
		{ID: 4, Region: "witness", Kind: paxosgroup.Witness}, {ID: 5, Region: "learner", Kind: paxosgroup.Learner},
	}}
	for removed, want := range map[string]string{"r1": "", "r1 learner": "", "r1 witness": "2 voting regions", "r2 r3 witness": "1 voting region:"} {
		if got := fewVotersLeft(m, strings.Fields(removed)); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("without %s: %q", removed, got)
		}
	}
	m.Members = m.Members[2:]
	if got := fewVotersLeft(m, []string{"learner"}); got != "" {
		t.Errorf("a removal that takes no vote: %q", got)
	}
}

// failingRecords answers each read of the cluster record with its next error.
type failingRecords struct {
	sidecarpb.UnimplementedRecordsServer
	failures chan error
}

func (f failingRecords) Read(context.Context, *sidecarpb.ReadRecordRequest) (*sidecarpb.ReadRecordReply, error) {
	select {
	case err := <-f.failures:
		return nil, err
	default:
		return nil, status.Error(codes.Internal, "the removal has gone on without its checks")
	}
}

func TestRemovalStopsIfItsChecksCannotReadTheRecord(t *testing.T) {
	for _, passing := range []int{0, 1} {
		records := failingRecords{failures: make(chan error, passing+1)}
		for range passing {
			records.failures <- status.Error(codes.Aborted, "the cluster is busy")
		}
		records.failures <- status.Error(codes.Internal, "the record is unreadable")
		c := admintest.StartWith(t, func(cfg *adminserver.Config) {
			cfg.Register = func(server *grpc.Server) { sidecarpb.RegisterRecordsServer(server, records) }
		}, "r1")
		_, err := run(t, "member", "remove", "r1", "--dir", sandboxOf(t, c, "r1"))
		if err == nil || !strings.Contains(err.Error(), "the record is unreadable") {
			t.Errorf("after %d passing failures: %v", passing, err)
		}
	}
}
