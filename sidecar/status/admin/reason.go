package admin

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/admin/adminpb"
)

// The codes of adminpb.Reason, on which the caller of another process acts. They are stable.
const (
	ReasonNoLeader       = "no_leader"
	ReasonNotLeader      = "not_leader"      // Region leads instead, if that is known
	ReasonCannotLead     = "cannot_lead"     // Region cannot, in State if that is the cause
	ReasonNotTransferred = "not_transferred" // the leader has given up a transfer, and leads on
	ReasonJoining        = "joining"         // the region that was asked loads its first copy
	ReasonInseparable    = "inseparable"     // the schema ties a shard to another one
	ReasonUnknownStep    = "unknown_step"    // the sidecar's version lacks this step of a shard's move
)

// ErrInseparable continues the name of a shard that the schema ties to another one.
var ErrInseparable = errors.New("cannot have a log of its own")

// Explained is an error that has kept the reason of a sidecar's answer, but not its status.
type Explained interface {
	error
	Reason() *adminpb.Reason
}

// WithReason returns an error of gRPC that carries a reason.
func WithReason(code codes.Code, message string, reason *adminpb.Reason) error {
	s, err := status.New(code, message).WithDetails(reason)
	if err != nil { // only for the code OK
		return status.Error(code, message)
	}
	return s.Err()
}

// ReasonOf returns the reason of an error of this process, or of one that a sidecar has answered; nil if it has none.
func ReasonOf(err error) *adminpb.Reason {
	if e, ok := errors.AsType[*NotLeaderError](err); ok {
		return &adminpb.Reason{Code: ReasonNotLeader, Region: e.Leader}
	}
	if e, ok := errors.AsType[*CannotLeadError](err); ok {
		return &adminpb.Reason{Code: ReasonCannotLead, Region: e.Region, State: e.State}
	}
	switch {
	case errors.Is(err, ErrNotTransferred):
		return &adminpb.Reason{Code: ReasonNotTransferred}
	case errors.Is(err, ErrNoLeader):
		return &adminpb.Reason{Code: ReasonNoLeader}
	case errors.Is(err, ErrInseparable):
		return &adminpb.Reason{Code: ReasonInseparable}
	}
	if e, ok := errors.AsType[Explained](err); ok {
		return e.Reason()
	}
	s, answered := status.FromError(err)
	if !answered {
		return nil
	}
	for _, detail := range s.Details() {
		if reason, ok := detail.(*adminpb.Reason); ok {
			return reason
		}
	}
	return reasonInText(s.Message())
}

var cannotLeadText = regexp.MustCompile(`region (\S+) cannot lead: (?:it is (\w+))?`)

// reasonInText reads the answer of a sidecar whose version sends no reasons.
func reasonInText(message string) *adminpb.Reason {
	if leader, ok := strings.CutPrefix(message, "not the leader; ask region "); ok {
		return &adminpb.Reason{Code: ReasonNotLeader, Region: leader}
	}
	if strings.HasPrefix(message, "not transferred, because ") {
		return &adminpb.Reason{Code: ReasonNotTransferred}
	}
	if strings.Contains(message, ErrInseparable.Error()) {
		return &adminpb.Reason{Code: ReasonInseparable}
	}
	if strings.Contains(message, `unknown step "`) {
		return &adminpb.Reason{Code: ReasonUnknownStep}
	}
	if found := cannotLeadText.FindAllStringSubmatch(message, -1); found != nil {
		last := found[len(found)-1] // a region that passes the answer on puts its own words first
		return &adminpb.Reason{Code: ReasonCannotLead, Region: last[1], State: last[2]}
	}
	return nil
}

// Refusal returns an error as gRPC answers it: with its reason, and with NotFound if no region leads.
func Refusal(err error) error {
	switch reason := ReasonOf(err); {
	case err == nil:
		return nil
	case reason.GetCode() == ReasonNoLeader:
		return WithReason(codes.NotFound, status.Convert(err).Message(), reason)
	case reason != nil:
		return WithReason(codes.FailedPrecondition, status.Convert(err).Message(), reason)
	}
	return status.Error(codes.FailedPrecondition, status.Convert(err).Message())
}

// Relayed returns the answer of the leader to which a command was passed, with its reason.
func Relayed(leader string, err error) error {
	message := fmt.Sprintf("region %s, which leads: %s", leader, status.Convert(err).Message())
	return &relayedError{message, ReasonOf(err)}
}

type relayedError struct {
	message string
	reason  *adminpb.Reason
}

func (e *relayedError) Error() string           { return e.message }
func (e *relayedError) Reason() *adminpb.Reason { return e.reason }
