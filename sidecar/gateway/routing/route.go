package routing

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/gateway/lookup"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// LeaderWait is how long a client waits for a region that takes writes. A failover
	// takes about two seconds.
	LeaderWait = 10 * time.Second
	// AttemptWithin bounds each attempt to reach the region that leads.
	AttemptWithin = 3 * time.Second
	retryPause    = 50 * time.Millisecond // between two
)

// Local is this region's own server.
type Local interface {
	// BeginLogin begins a log-in. An error that is no refusal asks the caller to look again who leads.
	BeginLogin(context.Context, Request) (Attempt, error)
	// AwaitWritable returns nil when the server takes new sessions that write in a shard.
	AwaitWritable(ctx context.Context, shard string) error
	// Cancel asks the server to cancel what a session runs.
	Cancel(context.Context, pgwire.CancelKey) error
	// SettingsOf returns the defaults of a role for some settings.
	SettingsOf(ctx context.Context, role string, names ...string) (map[string]string, error)
}

// Router reaches the servers of all regions. Its fields do not change after the first call.
type Router struct {
	Region  string // this one
	Leaders *Leaders
	Local   Local
	// Dial returns the connection to another region's sidecar.
	Dial func(region string) (*grpc.ClientConn, error)
	// HasLeft reports whether the region was removed or replaced, or has retired. It may be nil.
	HasLeft func() bool
	// LeaderWait is how long a client waits for a region that takes writes.
	LeaderWait time.Duration

	writable lookup.Shared[error]
	probes   lookup.Shared[bool] // whether a region that has lost a session still takes others
}

// BeginLogin begins a log-in in a region, which must answer before ctx ends. The session that
// comes of it lives no longer than life.
func (r *Router) BeginLogin(ctx, life context.Context, region string, o Request) (Attempt, error) {
	if region == r.Region {
		return r.Local.BeginLogin(ctx, o)
	}
	return r.beginRemoteLogin(ctx, life, region, o)
}

// Route begins a log-in where the session belongs. For one that writes it waits for a
// region that takes writes. The session lives no longer than ctx.
func (r *Router) Route(ctx context.Context, o Request) (Attempt, Leadership, error) {
	if _, known, _ := r.Leaders.Get(MainShard); !known && r.HasLeft != nil && r.HasLeft() {
		// No leader will come, and the database is ever further behind. This code sends drivers to their next host.
		refused := refusal.New(refusal.CodeCannotConnectNow, "region %s has left the cluster, or the other regions refuse it", r.Region)
		refused.Hint = "Connect to another region. If this one was removed or replaced, take it out of the list of hosts."
		return nil, Leadership{}, refused
	}
	if !o.Writes {
		a, err := r.Local.BeginLogin(ctx, o)
		return a, Leadership{Region: r.Region}, err
	}
	deadline := time.NewTimer(r.LeaderWait)
	defer deadline.Stop()
	why := "no region leads, or this one is cut off from it"
	for {
		leader, known, moved := r.Leaders.Get(o.Shard)
		if known {
			a, err := r.beginLeaderLogin(ctx, leader, o)
			if err == nil {
				return a, leader, nil
			}
			if refused, is := errors.AsType[*refusal.Error](err); is {
				return nil, leader, refused
			}
			why = fmt.Sprintf("region %s, which leads, %s", leader.Region, reason(err))
		}
		pause := time.NewTimer(retryPause)
		if !known {
			pause.Stop()
		}
		select {
		case <-moved:
		case <-pause.C:
		case <-deadline.C:
			refused := refusal.New(refusal.CodeCannotConnectNow, "region %s reaches no region that takes writes%s", r.Region, ofShard(o.Shard))
			refused.Detail = "Waited for " + r.LeaderWait.String() + ": " + why + "."
			refused.Hint = refusal.ElsewhereOrLater
			return nil, leader, refused
		case <-ctx.Done():
			return nil, leader, ctx.Err()
		}
		pause.Stop()
	}
}

// beginLeaderLogin is BeginLogin with a bound on the time, and only while the region leads.
func (r *Router) beginLeaderLogin(life context.Context, leader Leadership, o Request) (Attempt, error) {
	ctx, cancel := context.WithTimeout(life, AttemptWithin)
	defer cancel()
	stop := context.AfterFunc(leader.Ctx, cancel)
	defer stop()
	return r.BeginLogin(ctx, life, leader.Region, o)
}

// ofShard names a shard beside main in a message.
func ofShard(name string) string {
	if name == MainShard {
		return ""
	}
	return " of shard " + name
}

// reason says why a region did not take a session.
func reason(err error) string {
	switch {
	case errors.Is(err, ErrNotLeading), status.Code(err) == codes.FailedPrecondition:
		return "does not take writes yet"
	default:
		return "does not answer"
	}
}
