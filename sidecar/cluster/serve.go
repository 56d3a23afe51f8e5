package cluster

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"quorate/paxosgroup/peer"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/host/link"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

// handshakeWait is how long a caller may take to show a certificate and begin HTTP/2.
const handshakeWait = 10 * time.Second

// Serve answers other sidecars at listen.peer until ctx ends.
func Serve(ctx context.Context, cfg *config.Config, access *Access, register func(*grpc.Server), options ...grpc.ServerOption) error {
	server := grpc.NewServer(slices.Concat(peer.ServerOptions(), access.server(), options, []grpc.ServerOption{grpc.ConnectionTimeout(handshakeWait)})...)
	sidecarpb.RegisterGreetingsServer(server, access.callers)
	register(server)
	listener, err := net.Listen("tcp", cfg.Listen.Peer)
	if err != nil {
		return fmt.Errorf("listen.peer: %w: if another process has the address, stop it, or give listen.peer another; it must be this machine's", err)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if err := server.Serve(credentials.Guard(link.Listener(listener))); err != nil && ctx.Err() == nil {
			return fmt.Errorf("listen.peer: %w", err)
		}
		return nil
	})
	g.Go(func() error {
		<-ctx.Done()
		server.Stop()
		return nil
	})
	return g.Wait()
}

// WhileJoining runs join. Meanwhile every call of another region is refused as if this one were down, with its progress.
func WhileJoining(ctx context.Context, cfg *config.Config, access *Access, progress func() string, join func(context.Context) error) error {
	refuse := grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return admin.WithReason(codes.Unavailable, progress(), &adminpb.Reason{Code: admin.ReasonJoining})
	})
	g, ctx := errgroup.WithContext(ctx)
	serving, stop := context.WithCancel(ctx)
	g.Go(func() error { return Serve(serving, cfg, access, func(*grpc.Server) {}, refuse) })
	g.Go(func() error {
		defer stop()
		return join(ctx)
	})
	return g.Wait()
}
