package link

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Patient returns a connection for calls with large replies. Such a reply must begin within a time, and may then take
// as long as the link needs. The pings of conn end a call whose bytes stop arriving.
func Patient(conn grpc.ClientConnInterface, beginsWithin time.Duration) grpc.ClientConnInterface {
	return patient{conn, beginsWithin}
}

type patient struct {
	grpc.ClientConnInterface
	beginsWithin time.Duration
}

// Invoke implements grpc.ClientConnInterface. A server sends the header of a unary call together with its reply.
func (p patient) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unanswered := time.AfterFunc(p.beginsWithin, cancel)
	stream, err := p.NewStream(ctx, &grpc.StreamDesc{}, method, options...)
	if err == nil {
		_ = stream.SendMsg(request) // RecvMsg returns the cause of a failure
		_, _ = stream.Header()
	}
	switch {
	case !unanswered.Stop():
		return status.Errorf(codes.DeadlineExceeded, "no answer has begun within %v", p.beginsWithin)
	case err != nil:
		return err
	}
	return stream.RecvMsg(reply)
}
