package gateway

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/catalog"
	"quorate/replication/sqlnotice"
	"quorate/sidecar/pgwire"
	"quorate/sidecar/sidecarpb"
)

const (
	// abandonedMax is how long a session whose stream broke may take to end.
	abandonedMax = 5 * time.Second
	// inDoubtKept is how long it is remembered: its client waits no longer.
	inDoubtKept = leaderWait + abandonedMax
)

// inDoubtTransactions knows the last transactions of sessions that write here for other regions, which may
// not have heard of them: a stream breaks while the id is on its way, or this sidecar is killed
// while the server commits. Nothing orders an id before the proposal of its commit, so if this whole
// region is lost, the client may only learn that its statement may have been committed.
type inDoubtTransactions struct {
	mu    sync.Mutex
	all   map[pgwire.CancelKey]*relayed
	begun chan struct{}     // closed when this sidecar knows what the server ran when it started
	until time.Time         // when that is forgotten
	left  map[uint32]string // the ids of these transactions, by the server's process
}

// relayed is a session that runs, or ended not long ago.
type relayed struct {
	relay       *relay        // nil: it has ended
	over        chan struct{} // closed then
	transaction string        // its last one, once it has ended
}

func newInDoubtTransactions() *inDoubtTransactions {
	return &inDoubtTransactions{all: map[pgwire.CancelKey]*relayed{}, begun: make(chan struct{}), left: map[uint32]string{}}
}

// add notes a session. The caller calls end when it has ended.
func (u *inDoubtTransactions) add(key pgwire.CancelKey, c *relay) (end func()) {
	one := &relayed{relay: c, over: make(chan struct{})}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.all[key] = one
	forget := func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		if u.all[key] == one {
			delete(u.all, key)
		}
	}
	return func() {
		if c.left.Load() {
			forget()
		} else {
			time.AfterFunc(inDoubtKept, forget)
		}
		u.mu.Lock()
		defer u.mu.Unlock()
		one.relay, one.transaction = nil, c.commits.last
		close(one.over)
	}
}

// NoteRunning must have returned before this region proposes commits that it had not proposed
// before the sidecar started. They belong to sessions of the sidecar before.
func (g *Gateway) NoteRunning(ctx context.Context, conn *pgx.Conn) error {
	u := g.inDoubt
	select {
	case <-u.begun:
		return nil
	default:
	}
	running, err := catalog.RunningTransactions(ctx, conn)
	if err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.left, u.until = running, time.Now().Add(inDoubtKept)
	close(u.begun)
	return nil
}

// last returns the last transaction of a session whose stream broke, and ends it first.
func (u *inDoubtTransactions) last(ctx context.Context, key pgwire.CancelKey) (string, error) {
	u.mu.Lock()
	one := u.all[key]
	var c *relay
	if one != nil {
		c = one.relay
	}
	u.mu.Unlock()
	if one == nil {
		return u.survivor(ctx, key.Process)
	}
	if c != nil {
		c.abandon()
	}
	select {
	case <-one.over:
		return one.transaction, nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// survivor returns the transaction that a process ran for the sidecar before this one.
func (u *inDoubtTransactions) survivor(ctx context.Context, process uint32) (string, error) {
	select {
	case <-u.begun:
	case <-ctx.Done():
		return "", ctx.Err()
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Now().After(u.until) {
		u.left = nil // other processes may have these numbers now
	}
	return u.left[process], nil
}

// Unanswered implements sidecarpb.GatewayServer.
func (s *service) Unanswered(ctx context.Context, r *sidecarpb.UnansweredRequest) (*sidecarpb.UnansweredReply, error) {
	id, err := s.gateway.inDoubt.last(ctx, pgwire.CancelKey{Process: r.Process, Secret: string(r.Secret)})
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return &sidecarpb.UnansweredReply{Transaction: id}, nil
}

// inquire returns the last transaction of a session whose stream from another region broke. It
// returns an empty id if that region does not answer before another one leads, or in time.
func (g *Gateway) inquire(ctx context.Context, leader leadership, b *backend) string {
	if b.region == g.cfg.Region.Region {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, g.leaderWait)
	defer cancel()
	defer context.AfterFunc(leader.ctx, cancel)()
	for {
		conn, err := g.cfg.Peers.Conn(b.region)
		if err != nil {
			return ""
		}
		reply, err := sidecarpb.NewGatewayClient(conn).Unanswered(ctx, &sidecarpb.UnansweredRequest{Process: b.key.Process, Secret: []byte(b.key.Secret)}, grpc.WaitForReady(true))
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

// announcing is what the server's announcement has before the id.
var announcing = []byte("\x00VINFO\x00C" + sqlnotice.Announcement + "\x00M")

// announced returns the transaction ids in what a server sends. Messages of other kinds
// contain no such bytes, except binary values that a client has made to contain them.
func announced(b []byte) (ids []string) {
	for {
		_, after, found := bytes.Cut(b, announcing)
		if !found {
			return ids
		}
		text, rest, whole := bytes.Cut(after, []byte{0})
		if whole {
			ids = append(ids, string(text))
		}
		b = rest
	}
}
