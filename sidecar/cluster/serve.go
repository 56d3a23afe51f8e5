package cluster

import (
	"context"
	"fmt"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/paxosgroup/peer"
	"quorate/sidecar/config"
	"quorate/sidecar/credentials"
	"quorate/sidecar/sidecarpb"
)

// handshakeWait is how long a caller may take to show a certificate and begin HTTP/2.
const handshakeWait = 10 * time.Second

// Serve answers other sidecars at listen.peer until ctx ends.
func Serve(ctx context.Context, cfg *config.Config, access *Access, register func(*grpc.Server)) error {
	server := grpc.NewServer(append(append(peer.ServerOptions(), grpc.ConnectionTimeout(handshakeWait)), access.server()...)...)
	sidecarpb.RegisterGreetingsServer(server, access.callers)
	register(server)
	listener, err := net.Listen("tcp", cfg.Listen.Peer)
	if err != nil {
		return fmt.Errorf("listen.peer: %w: if another process has the address, stop it, or give listen.peer another; it must be this machine's", err)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if err := server.Serve(credentials.Guard(listener)); err != nil && ctx.Err() == nil {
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
