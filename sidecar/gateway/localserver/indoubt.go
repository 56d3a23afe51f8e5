package localserver

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// abandonedMax is how long a session whose stream broke may take to end.
	abandonedMax = 5 * time.Second
	// inDoubtKept is how long it is remembered: its client waits no longer.
	inDoubtKept = routing.LeaderWait + abandonedMax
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
func (h *Server) NoteRunning(ctx context.Context, conn *pgx.Conn) error {
	u := h.inDoubt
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
