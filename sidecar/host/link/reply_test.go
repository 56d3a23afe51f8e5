package link

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"quorate/test/memnet"
)

// narrow reads 10 kB a second.
type narrow struct{ net.Conn }

func (c narrow) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), 1000)])
	time.Sleep(time.Duration(n) * 100 * time.Microsecond)
	return n, err
}

func TestPatientWaitsOnlyForTheBeginning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := &memnet.Network{}
		l, err := memory.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			switch method, _ := grpc.MethodFromServerStream(stream); method {
			case "/test/large":
				return stream.SendMsg(wrapperspb.Bytes(make([]byte, 1<<20)))
			case "/test/hung":
				<-stream.Context().Done()
			}
			return status.Error(codes.NotFound, "refused")
		}))
		go server.Serve(l)
		defer time.Sleep(time.Second) // for the last Read
		defer server.Stop()
		conn, err := grpc.NewClient("passthrough:///"+l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := memory.Dial(ctx, address)
				return narrow{conn}, err
			}))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		for method, want := range map[string]codes.Code{"large": codes.OK, "hung": codes.DeadlineExceeded, "refused": codes.NotFound} {
			var reply wrapperspb.BytesValue
			err := Patient(conn, 10*time.Second).Invoke(t.Context(), "/test/"+method, wrapperspb.Bytes(nil), &reply)
			if status.Code(err) != want || err == nil && len(reply.Value) != 1<<20 {
				t.Errorf("%s: %d bytes, %v", method, len(reply.Value), err)
			}
		}
	})
}
