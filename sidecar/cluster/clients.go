package cluster

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/host/link"
)

// Clients holds one connection to each other region's sidecar, for
// everything that is not Paxos messages.
type Clients struct {
	// Dial, if set before the first use, opens the connections instead of TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)

	mu    sync.Mutex
	conns map[string]*grpc.ClientConn
	of    *config.Config // in force when conns were made

	cfg    *config.Config
	access *Access
}

func NewClients(cfg *config.Config, access *Access) *Clients {
	return &Clients{conns: map[string]*grpc.ClientConn{}, of: cfg.Current(), cfg: cfg, access: access}
}

// closeOutdated closes the connections to regions that have moved or left. The caller holds mu.
func (c *Clients) closeOutdated() {
	now := c.cfg.Current()
	if now == c.of {
		return
	}
	for region, conn := range c.conns {
		was, _ := c.of.Listed(region)
		if is, _ := now.Listed(region); is.Peer != was.Peer {
			conn.Close()
			delete(c.conns, region)
		}
	}
	c.of = now
}

// Conn returns the connection to a region, made at first use. It is closed when the region
// moves or leaves, so ask again for each attempt.
func (c *Clients) Conn(region string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeOutdated()
	if conn := c.conns[region]; conn != nil {
		return conn, nil
	}
	listed, ok := c.of.Listed(region)
	if !ok {
		return nil, fmt.Errorf("region %q is not in the configuration", region)
	}
	conn, err := c.dial(region, listed.Peer)
	if err == nil {
		c.conns[region] = conn
	}
	return conn, err
}

// dial returns a new connection to a region at an address.
func (c *Clients) dial(region, address string) (*grpc.ClientConn, error) {
	return c.dialWith(c.open, region, address)
}

// dialWith is dial for a caller that opens the TCP connection itself.
func (c *Clients) dialWith(open func(ctx context.Context, address string) (net.Conn, error), region, address string) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(c.access.client(region)),
		grpc.WithContextDialer(open),
		grpc.WithNoProxy(), // HTTPS_PROXY is meant for the internet; regions have their own network
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: silenceMax}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnectBackoff, MinConnectTimeout: 2 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)),
	)
	if err != nil {
		return nil, fmt.Errorf("region %s at %s: %w", region, address, err)
	}
	return conn, nil
}

// silenceMax is how long a ping, or any bytes, may go unanswered. Callers then learn at once that a region is gone.
const silenceMax = 3 * time.Second

func (c *Clients) open(ctx context.Context, address string) (net.Conn, error) {
	if c.Dial != nil {
		return c.Dial(ctx, address)
	}
	return c.access.dialer.Dial(ctx, address, link.Use{Silence: silenceMax})
}

// Link returns what the kernel knows of the link to a region.
func (c *Clients) Link(region string) link.State {
	listed, _ := c.cfg.Current().Listed(region)
	return c.access.dialer.State(listed.Peer)
}

// Keeper has this region's certificate; nil: TLS is off.
func (c *Clients) Keeper() *credentials.Keeper { return c.access.keeper }

// Callers returns the regions whose calls show that this one may be out of date.
func (c *Clients) Callers() *Callers { return c.access.callers }

func (c *Clients) Cluster(region string) (sidecarpb.ClusterClient, error) {
	conn, err := c.Conn(region)
	if err != nil {
		return nil, err
	}
	return sidecarpb.NewClusterClient(conn), nil
}

func (c *Clients) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		conn.Close()
	}
	c.conns = map[string]*grpc.ClientConn{}
}

// reconnectBackoff is short, so that a connection is used as soon as the network is
// back.
var reconnectBackoff = backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 500 * time.Millisecond}
