package admin

import (
	"errors"
	"regexp"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/admin/adminpb"
)

// The codes of adminpb.Reason, on which the caller of another process acts. They are stable.
const (
	ReasonNotLeader      = "not_leader"      // Region leads instead, if that is known
	ReasonCannotLead     = "cannot_lead"     // Region cannot, in State if that is the cause
	ReasonNotTransferred = "not_transferred" // the leader has given up a transfer, and leads on
	ReasonJoining        = "joining"         // the region that was asked loads its first copy
)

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
	if errors.Is(err, ErrNotTransferred) {
		return &adminpb.Reason{Code: ReasonNotTransferred}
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
	case errors.Is(err, ErrNoLeader):
		return status.Error(codes.NotFound, err.Error())
	case reason != nil:
		return WithReason(codes.FailedPrecondition, status.Convert(err).Message(), reason)
	}
	return status.Error(codes.FailedPrecondition, status.Convert(err).Message())
}
