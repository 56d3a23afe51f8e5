package cluster

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/admintest"
)

// A region that hears of no leader names the one that answers it.
func TestLeaderless(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRegions(&config.Config{Region: "r3", Consensus: config.Consensus{LeaseDuration: time.Second}}, nil)
		leader := admin.RegionStatus{Name: "r1", Role: admin.RoleLeader, LeaseLeft: time.Second}
		told := func(want string) {
			t.Helper()
			if got := r.Leaderless(); !strings.HasPrefix(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
			if got := r.Supplanted(); got == (want == "no leader known: there is none") {
				t.Errorf("%s: supplanted is %v", want, got)
			}
		}
		told("no leader known: there is none")
		r.note("r1", 1, ReplyOf(leader, time.Second), nil)
		r.note("r2", 1, ReplyOf(admin.RegionStatus{Name: "r2", Role: admin.RoleFollower}, time.Second), nil)
		told("no leader known, although region r1 answers that it leads: its heartbeats do not arrive")
		reply := ReplyOf(leader, time.Second)
		reply.Members = []string{"r1", "r2", "r3"}
		r.note("r1", 1, reply, nil)
		told("no leader known, although region r1 answers that it leads: its heartbeats do not arrive")
		reply.Members = []string{"r1", "r2"}
		r.note("r1", 1, reply, nil)
		told("this region was removed from the cluster, which region r1 leads: stop the sidecar and run quorate uninstall")
		r.note("r1", 1, nil, errors.New("it is down"))
		told("no leader known: there is none")
		r.note("r1", 1, nil, status.Error(codes.PermissionDenied, "the certificate belongs to quorate://demo/r3, which is not in the list of regions of region r1"))
		r.note("r2", 1, nil, status.Error(codes.PermissionDenied, "the same"))
		told("no leader known: region r1 refuses this region")
		r.note("r2", 1, nil, errors.New("it is down"))
		told("no leader known: region r1 refuses this region, which its region.yaml does not list")
		r.note("r1", 1, nil, errors.New("it is down"))
		told("no leader known: there is none")
	})
}

func TestHasLeft(t *testing.T) {
	r := NewRegions(&config.Config{Region: "r3"}, nil)
	down, refusal := errors.New("it is down"), status.Error(codes.PermissionDenied, "not in the list of regions")
	left := func(want bool, when string) {
		t.Helper()
		if r.HasLeft() != want {
			t.Errorf("%s: HasLeft is %v", when, !want)
		}
	}
	r.note("r1", 1, nil, down)
	left(false, "no region answers")
	r.note("r1", 1, nil, refusal)
	r.note("r2", 1, ReplyOf(admin.RegionStatus{Name: "r2", Role: admin.RoleFollower}, 0), nil)
	left(false, "one region refuses it, and another answers")
	r.note("r2", 1, nil, refusal)
	left(true, "all refuse it")
	reply := ReplyOf(admin.RegionStatus{Name: "r1", Role: admin.RoleLeader, LeaseLeft: time.Second}, 0)
	reply.Members = []string{"r1", "r2"}
	r.note("r1", 1, reply, nil)
	left(true, "the leader does not count it")
}

// Every field of a region's status reaches the other regions, except those that are named here.
func TestRegionReply(t *testing.T) {
	sent := admintest.Filled()
	want := sent
	want.LagSlots, want.SilentSince, want.CutOff = 0, time.Time{}, false // The side that asks works these out.
	// These are known of the answering region only. The advice that follows from a standing is for that region's machine.
	want.Drained, want.Electing, want.Standing = false, false, ""
	if got := statusOf(ReplyOf(sent, time.Second)); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}
