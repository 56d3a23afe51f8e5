package admin

import (
	"errors"
	"fmt"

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
