package admin

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"quorate/sidecar/status/admin/adminpb"
)

// A reason is the same in this process and after a call.
func TestReasonTravels(t *testing.T) {
	for err, want := range map[error]*adminpb.Reason{
		&NotLeaderError{Leader: "r2"}: {Code: ReasonNotLeader, Region: "r2"},
		&CannotLeadError{Region: "r3", Reason: "it is starting: ok", State: StateStarting}: {Code: ReasonCannotLead, Region: "r3", State: StateStarting},
		&CannotLeadError{Region: "r3", Reason: "it has no voter"}:                          {Code: ReasonCannotLead, Region: "r3"},
		fmt.Errorf("%w, because session 7 does not end", ErrNotTransferred):                {Code: ReasonNotTransferred},
		fmt.Errorf("shard eu %w: a foreign key", ErrInseparable):                           {Code: ReasonInseparable},
		errors.New("anything else"):                                                        nil,
	} {
		for how, arrived := range map[string]error{"here": err, "answered": Refusal(err), "passed on": Refusal(Relayed("r1", Refusal(err)))} {
			if got := ReasonOf(arrived); !proto.Equal(got, want) {
				t.Errorf("%v, %s: got %v, want %v", err, how, got, want)
			}
		}
	}
	if err := Refusal(Relayed("r1", Refusal(ErrNoLeader))); status.Code(err) != codes.NotFound {
		t.Errorf("the lack of a leader, passed on: %v", err)
	}
	if got := ReasonOf(WithReason(codes.Unavailable, "other words", &adminpb.Reason{Code: ReasonJoining})); got.GetCode() != ReasonJoining {
		t.Errorf("a reason without its text: %v", got)
	}
}
