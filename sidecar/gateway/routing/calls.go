package routing

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/postgres/pgwire"
)

// CancelWithin bounds how long a request to cancel may take.
const CancelWithin = 5 * time.Second

// Confirm waits as COMMIT would for all that the server of a session has committed. It ends at the
// latest when another region leads, because the session then gives its server up.
func (r *Router) Confirm(ctx context.Context, b *Backend, applied bool) error {
	if b.Region == r.Region {
		return r.Leaders.Joined().Confirmed(ctx, b.Key.Process, applied)
	}
	conn, err := r.Dial(b.Region)
	if err == nil {
		_, err = sidecarpb.NewGatewayClient(conn).AwaitCommits(ctx, &sidecarpb.AwaitCommitsRequest{Applied: applied, Process: b.Key.Process, Secret: []byte(b.Key.Secret)})
	}
	return err
}

// Inquire returns the last transaction of a session whose stream from another region broke. It
// returns an empty id if that region does not answer before another one leads, or in time.
func (r *Router) Inquire(ctx context.Context, leader Leadership, b *Backend) string {
	if b.Region == r.Region {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, r.LeaderWait)
	defer cancel()
	defer context.AfterFunc(leader.Ctx, cancel)()
	for {
		conn, err := r.Dial(b.Region)
		if err != nil {
			return ""
		}
		reply, err := sidecarpb.NewGatewayClient(conn).Unanswered(ctx, &sidecarpb.UnansweredRequest{Process: b.Key.Process, Secret: []byte(b.Key.Secret)}, grpc.WaitForReady(true))
		if status.Code(err) != codes.Unavailable {
			return reply.GetTransaction() // empty: it is of an older version, or the time is over
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return ""
		}
	}
}

// Cancel asks the server of a session to cancel what it runs.
func (r *Router) Cancel(ctx context.Context, b *Backend) error {
	if b.Region == r.Region {
		return r.Local.Cancel(ctx, b.Key)
	}
	_, err := r.cancelAt(ctx, b.Region, b.Key, false)
	return err
}

// CancelClient passes a client's request to the gateway of another region, and reports whether that has the session.
func (r *Router) CancelClient(ctx context.Context, region string, key pgwire.CancelKey) (found bool, err error) {
	return r.cancelAt(ctx, region, key, true)
}

// cancelAt sends another region a key of its gateway, or one of its server.
func (r *Router) cancelAt(ctx context.Context, region string, key pgwire.CancelKey, gateway bool) (found bool, err error) {
	conn, err := r.Dial(region)
	if err != nil {
		return false, err
	}
	reply, err := sidecarpb.NewGatewayClient(conn).Cancel(ctx, &sidecarpb.CancelRequest{Process: key.Process, Secret: []byte(key.Secret), Gateway: gateway})
	return reply.GetFound(), err
}
