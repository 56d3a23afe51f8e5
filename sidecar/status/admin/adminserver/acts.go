package adminserver

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/operator/recovery/recoverypb"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// Recorder records in the history that a method begins, and returns the function that records its result.
type Recorder func(ctx context.Context, method string) (finish func(error))

// reads are the methods that change nothing, although they need more than role read.
var reads = map[string]bool{
	adminpb.Admin_LogRead_FullMethodName:           true,
	adminpb.Replay_Stops_FullMethodName:            true,
	diagnosispb.Diagnosis_TrySchema_FullMethodName: true,
}

// showsRows are the methods whose errors may quote rows, which role read must not see.
var showsRows = map[string]bool{
	adminpb.Replay_Mend_FullMethodName:          true,
	verifypb.Verification_Verify_FullMethodName: true,
}

// isAct reports whether a request belongs in the history. A method that is listed nowhere does.
func isAct(method string, request any) bool {
	switch r := request.(type) {
	case *verifypb.VerifyRequest:
		return r.GetRepair()
	case *recoverypb.SurveyRequest, *recoverypb.ReadRequest, *recoverypb.SuccessorRequest, *recoverypb.PrepareRequest, *recoverypb.AppendRequest, *recoverypb.Target:
		return false // the freeze stands for all steps of a recovery
	case *sidecarpb.HandOverRequest:
		return false // the change of the record stands for all steps of a drain
	case *adminpb.ShardPlaceRequest:
		if r.GetStep() == "claim" || r.GetStep() == "release" { // a migration repeats these
			return false
		}
	}
	if r, ok := request.(interface{ GetDryRun() bool }); ok && r.GetDryRun() {
		return false
	}
	return neededFor(method) != credentials.RoleRead && !reads[method]
}

// begin returns the function that records a request's result, if it is an act.
func (record Recorder) begin(ctx context.Context, method string, request any) (finish func(error)) {
	if record == nil || !isAct(method, request) {
		return func(error) {}
	}
	recorded := record(ctx, method)
	return func(err error) {
		if err != nil && showsRows[method] {
			err = status.Error(status.Code(err), "the error is not recorded, because it may quote rows")
		}
		recorded(err)
	}
}

func (record Recorder) call(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	finish := record.begin(ctx, info.FullMethod, request)
	reply, err := handler(ctx, request)
	finish(err)
	return reply, err
}

func (record Recorder) stream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	s := &recordedStream{ServerStream: stream, record: record, method: info.FullMethod}
	err := handler(srv, s)
	if s.finish != nil {
		s.finish(err)
	}
	return err
}

// recordedStream is recorded with its first request.
type recordedStream struct {
	grpc.ServerStream
	record Recorder
	method string
	finish func(error) // nil before the first request
}

func (s *recordedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil && s.finish == nil {
		s.finish = s.record.begin(s.Context(), s.method, m)
	}
	return err
}
