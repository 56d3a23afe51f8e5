package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/entry"
	"quorate/sidecar/pgwire"
)

const (
	// leaderWait is how long a client waits for a region that takes writes. A failover
	// takes about two seconds.
	leaderWait = 10 * time.Second
	// attemptWithin bounds each attempt to reach the region that leads.
	attemptWithin = 3 * time.Second
	retryPause    = 50 * time.Millisecond // between two
)

// loginRequest is what a region needs to begin a log-in.
type loginRequest struct {
	parameters map[string]string // of the start-up packet
	writes     bool              // the session belongs where the leader is
	early      bool              // the region does not lead yet, but will soon
	shard      string            // whose leader that is
	place      place             // where the session belongs, as far as known
}

// attempt is a log-in at a region's server, of which the client has yet to prove that it
// knows the password.
type attempt interface {
	verifier() pgwire.Verifier
	// login opens the session. The attempt is then used up.
	login(ctx context.Context, clientKey []byte) (*backend, error)
	close()
}

// connection carries a session's bytes to the server and back.
type connection interface {
	io.ReadWriteCloser
}

// backend is a session with a region's server.
type backend struct {
	conn     connection
	region   string
	key      pgwire.CancelKey // by which the server cancels
	place    place            // where the session belongs; of one that writes
	greeting []byte           // what the server said of itself: ParameterStatus and notices
	detach   func()           // ends notices to the session; nil: there are none
	freezes  bool             // the region sends stepFreeze before it hands over; older ones do not
	commits  *commitWatch     // nil: the server is another region's

	tag entry.Tag // of a session with this region's server; 0: none

	pooled *pooled // nil: no other client may have the session

	renumbered bool // types that the client was told of have other numbers here
}

// goodbye is the message by which a client ends its session.
var goodbye = []byte{pgwire.Terminate, 0, 0, 0, 4}

// close ends the session with the server.
func (b *backend) close() {
	if b.detach != nil {
		b.detach()
	}
	_, _ = b.conn.Write(goodbye) // it may have ended
	b.conn.Close()
}

// halfCloser is a connection that can say that nothing more will be written.
type halfCloser interface{ CloseWrite() error }

// beginLogin begins a log-in in a region, which must answer before ctx ends. The session that
// comes of it lives no longer than life.
func (g *Gateway) beginLogin(ctx, life context.Context, region string, o loginRequest) (attempt, error) {
	if region == g.cfg.Region.Region {
		return g.local.beginLogin(ctx, o)
	}
	return g.beginRemoteLogin(ctx, life, region, o)
}

// route begins a log-in where the session belongs. For one that writes it waits for a
// region that takes writes. The session lives no longer than ctx.
func (g *Gateway) route(ctx context.Context, o loginRequest) (attempt, leadership, error) {
	if _, known, _ := g.leaders.get(mainShard); !known && g.cfg.HasLeft != nil && g.cfg.HasLeft() {
		// No leader will come, and the database is ever further behind. This code sends drivers to their next host.
		r := refuse(codeCannotConnectNow, "region %s has left the cluster, or the other regions refuse it", g.cfg.Region.Region)
		r.hint = "Connect to another region. If this one was removed or replaced, take it out of the list of hosts."
		return nil, leadership{}, r
	}
	if !o.writes {
		a, err := g.local.beginLogin(ctx, o)
		return a, leadership{region: g.cfg.Region.Region}, err
	}
	deadline := time.NewTimer(g.leaderWait)
	defer deadline.Stop()
	why := "no region leads, or this one is cut off from it"
	for {
		leader, known, moved := g.leaders.get(o.shard)
		if known {
			a, err := g.beginLeaderLogin(ctx, leader, o)
			if err == nil {
				return a, leader, nil
			}
			if r := (*refusal)(nil); errors.As(err, &r) {
				return nil, leader, r
			}
			why = fmt.Sprintf("region %s, which leads, %s", leader.region, reason(err))
		}
		pause := time.NewTimer(retryPause)
		if !known {
			pause.Stop()
		}
		select {
		case <-moved:
		case <-pause.C:
		case <-deadline.C:
			r := refuse(codeCannotConnectNow, "region %s reaches no region that takes writes%s", g.cfg.Region.Region, ofShard(o.shard))
			r.detail = "Waited for " + g.leaderWait.String() + ": " + why + "."
			r.hint = elsewhereOrLater
			return nil, leader, r
		case <-ctx.Done():
			return nil, leader, ctx.Err()
		}
		pause.Stop()
	}
}

// beginLeaderLogin is beginLogin with a bound on the time, and only while the region leads.
func (g *Gateway) beginLeaderLogin(life context.Context, leader leadership, o loginRequest) (attempt, error) {
	ctx, cancel := context.WithTimeout(life, attemptWithin)
	defer cancel()
	stop := context.AfterFunc(leader.ctx, cancel)
	defer stop()
	return g.beginLogin(ctx, life, leader.region, o)
}

// ofShard names a shard beside main in a message.
func ofShard(name string) string {
	if name == mainShard {
		return ""
	}
	return " of shard " + name
}

// reason says why a region did not take a session.
func reason(err error) string {
	switch {
	case errors.Is(err, errNotLeading), status.Code(err) == codes.FailedPrecondition:
		return "does not take writes yet"
	default:
		return "does not answer"
	}
}

// closeWrite says that the client sends nothing more, as its end of the connection would.
func closeWrite(conn connection) {
	if h, ok := conn.(halfCloser); ok && h.CloseWrite() == nil {
		return
	}
	conn.Close()
}
