package gateway

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"quorate/sidecar/host/credentials"
	"quorate/sidecar/host/descriptors"
	"quorate/sidecar/host/fdstore"
)

const (
	acceptPause = 50 * time.Millisecond // after an error
	// freeFilesMin is how many descriptors must be free before a port takes clients again. A session needs two.
	freeFilesMin = 8
)

func (g *Gateway) accept(ctx context.Context, l listener) {
	for ctx.Err() == nil {
		conn, err := l.pending.accept()
		switch {
		case err == nil:
			if err := descriptors.Spare(1); err != nil {
				conn.leave()
				conn.accepted.Close()
				g.refuseWhileExhausted(ctx, l, err)
				continue
			}
			g.serving.Go(func() { g.serve(ctx, conn, l.writes) })
		case errors.Is(err, net.ErrClosed):
			return
		case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
			g.refuseWhileExhausted(ctx, l, err)
		default:
			time.Sleep(acceptPause)
		}
	}
}

// refuseWhileExhausted has a port refuse clients until the process has descriptors to spare. The kernel would
// go on completing their connections, and they would wait instead of trying their next host.
func (g *Gateway) refuseWhileExhausted(ctx context.Context, l listener, why error) {
	if !g.recent.Told("files: " + l.key) {
		g.cfg.Logger.Error("clients refused: out of file descriptors; raise LimitNOFILE or lower gateway.sessions_max", "port", l.key, "err", why)
	}
	fdstore.Suspend(l.key, l.pending.listener)
	for {
		select {
		case <-time.After(acceptPause):
		case <-ctx.Done():
			return
		}
		if descriptors.Spare(freeFilesMin) == nil && fdstore.Resume(l.key, l.pending.listener) == nil {
			return
		}
	}
}

const (
	// pendingLoginsMax bounds the connections to a port whose clients have not proved a password
	// yet.
	pendingLoginsMax = 2048
	// patience is for how long a client may keep the gateway waiting, altogether, while there
	// are too many of them. Honest ones need a few round trips.
	patience = 2 * time.Second
)

// pendingLogins are the connections to a port whose clients have not proved a password yet. If
// there are too many, one from the address that has most of them is closed: the one that has
// kept the gateway waiting longest, or the newest if none is stalled. So strangers who
// say nothing, or little, make room, and a crowd is let in from the front.
type pendingLogins struct {
	listener net.Listener
	unknown  *credentials.Unknown[*pendingLogin]
}

func newPendingLogins(l net.Listener, most int) *pendingLogins {
	return &pendingLogins{l, credentials.NewUnknown[*pendingLogin](most)}
}

// accept returns the next connection.
func (n *pendingLogins) accept() (*pendingLogin, error) {
	conn, err := n.listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &pendingLogin{accepted: conn, among: n, host: credentials.HostOf(conn)}
	c.listen(time.Now())
	if surplus := n.add(c, time.Now()); surplus != nil {
		surplus.leave()
		surplus.accepted.Close()
	}
	return c, nil
}

// add returns the connection that must be closed; nil: none.
func (n *pendingLogins) add(c *pendingLogin, now time.Time) *pendingLogin {
	return n.unknown.Add(c.host, c, func(all []*pendingLogin) *pendingLogin {
		surplus, longest := all[len(all)-1], patience
		for _, c := range all {
			if waited := c.keptWaiting(now); waited > longest {
				surplus, longest = c, waited
			}
		}
		return surplus
	})
}

// pendingLogin is a connection whose client has yet to prove a password.
type pendingLogin struct {
	accepted net.Conn
	among    *pendingLogins
	host     string

	waited atomic.Int64 // for how long the gateway has waited for the client, in nanoseconds
	since  atomic.Int64 // when it began to wait again, in Unix nanoseconds; 0: the client waits
}

// listen notes that the gateway waits for the client.
func (c *pendingLogin) listen(now time.Time) { c.since.CompareAndSwap(0, now.UnixNano()) }

// heard notes that the client has said something.
func (c *pendingLogin) heard(now time.Time) {
	if since := c.since.Swap(0); since != 0 {
		c.waited.Add(now.UnixNano() - since)
	}
}

func (c *pendingLogin) keptWaiting(now time.Time) time.Duration {
	waited := c.waited.Load()
	if since := c.since.Load(); since != 0 {
		waited += now.UnixNano() - since
	}
	return time.Duration(waited)
}

// leave takes the client out of the pending logins: it has proved a password, or has gone.
func (c *pendingLogin) leave() { c.among.unknown.Remove(c.host, c) }

// idleTrackingConn notes for how long the gateway waits for a pending login.
type idleTrackingConn struct {
	net.Conn
	of *pendingLogin // nil: it is none any more
}

// Read implements net.Conn.
func (c *idleTrackingConn) Read(b []byte) (int, error) {
	if c.of == nil {
		return c.Conn.Read(b)
	}
	c.of.listen(time.Now())
	defer func() { c.of.heard(time.Now()) }()
	return c.Conn.Read(b)
}
