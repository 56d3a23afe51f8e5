package cluster

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc"

	"quorate/sidecar/host/link"
)

// BallastConn returns a new connection for measuring the link to a region, which the caller closes. It is cut when ctx
// ends, so that its unsent bytes hold up nothing on a narrow link.
func (c *Clients) BallastConn(ctx context.Context, region string) (*grpc.ClientConn, error) {
	listed, ok := c.cfg.Current().Listed(region)
	if !ok {
		return nil, fmt.Errorf("region %q is not in the configuration", region)
	}
	return c.dialWith(func(attempt context.Context, address string) (net.Conn, error) {
		conn, err := c.access.dialer.Dial(attempt, address, link.Use{Ballast: true})
		if err == nil {
			context.AfterFunc(ctx, func() { conn.Close() })
		}
		return conn, err
	}, region, listed.Peer)
}

// Delivered returns how many bytes of this process have arrived in a region up to this moment.
func (c *Clients) Delivered(region string) uint64 {
	listed, _ := c.cfg.Current().Listed(region)
	return c.access.dialer.Delivered(listed.Peer)
}
