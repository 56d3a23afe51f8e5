package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/database"
)

// Main has a control connection of its own. The other shards share a few, each for one step
// at a time: PostgreSQL allows 100 connections by default, and there may be more shards.
const (
	controlsMax = 4
	// controlWithin bounds a step. A step may wait for locks, but not for another log.
	controlWithin = 15 * time.Second
)

// Controls are these connections. All are opened while shards join, because later the
// database may be closed to new ones.
type Controls struct {
	free chan *pgx.Conn
	over <-chan struct{}
	mu   sync.Mutex
	all  []*pgx.Conn

	Reopener *pgserver.Reopener // set before any goroutine uses the pool
}

// NewControls returns a pool without connections. Steps are cancelled when over is closed.
func NewControls(over <-chan struct{}) *Controls {
	return &Controls{free: make(chan *pgx.Conn, controlsMax), over: over}
}

// CancelOn replaces over, before any goroutine uses the pool.
func (c *Controls) CancelOn(over <-chan struct{}) { c.over = over }

// add opens another connection, unless there are enough.
func (c *Controls) add(open func() (*pgx.Conn, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.all) == controlsMax {
		return nil
	}
	conn, err := open()
	if err != nil {
		return err
	}
	c.all = append(c.all, conn)
	c.free <- conn
	return nil
}

// renew replaces a free connection that the server has ended.
func (c *Controls) renew(ctx context.Context, conn **pgx.Conn) error {
	old := *conn
	if err := c.Reopener.Renew(ctx, conn, purpose.Control, setUpControl); err != nil || *conn == old {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all[slices.Index(c.all, old)] = *conn
	return nil
}

// Close closes the connections, after the goroutines that use them have ended.
func (c *Controls) Close(ctx context.Context) {
	for _, conn := range c.all {
		conn.Close(ctx)
	}
}

// betweenSteps replaces main's control connection if the server has ended it while it was idle. If a step has lost its
// connection, nobody knows whether the step had an effect. Then the session ends, and the next one reads the fence again.
func (se *Session) betweenSteps(ctx context.Context) error {
	if !se.shard.IsMain() {
		return se.uncertain
	}
	if se.ctl.IsClosed() {
		return errors.New("the control connection to PostgreSQL is closed")
	}
	conn, err := se.conn.RenewControl(ctx)
	if err == nil {
		se.ctl = conn
	}
	return err
}

// Control runs a step on a control connection. A secondary shard finishes the step
// although ctx ends, unless the whole session does: cancelling a statement costs the
// connection, and then nobody knows whether the statement had an effect.
func (se *Session) Control(ctx context.Context, step func(context.Context, *pgx.Conn) error) error {
	if se.shard.IsMain() {
		return step(ctx, se.ctl)
	}
	return se.controls.borrow(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		err := step(ctx, conn)
		if conn.IsClosed() {
			se.uncertain = errors.Join(errors.New("a control connection to PostgreSQL is closed"), err)
		}
		return err
	})
}

// borrow runs a step on a free connection, for controlWithin at most.
func (c *Controls) borrow(ctx context.Context, step func(context.Context, *pgx.Conn) error) error {
	var conn *pgx.Conn
	select {
	case conn = <-c.free:
	case <-ctx.Done():
		return fmt.Errorf("wait for a control connection to PostgreSQL: %w", ctx.Err())
	}
	defer func() { c.free <- conn }()
	if err := c.renew(ctx, &conn); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil { // a term may be lost, and its gate must not open
		return err
	}
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), controlWithin)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() {
		select {
		case <-c.over:
			cancel()
		case <-bounded.Done():
		}
	})
	return step(bounded, conn)
}

// setUpControl keeps plans. To plan a step takes longer than to run it, and hundreds of shards may take the same one at once.
var setUpControl = pgserver.Executing("SET plan_cache_mode = force_generic_plan")

// connect is add for a connection to a server.
func (c *Controls) connect(ctx context.Context, server *pgserver.Server) error {
	return c.add(func() (*pgx.Conn, error) {
		conn, err := server.Connect(ctx, purpose.Control)
		if err != nil {
			return nil, err
		}
		if err := setUpControl(ctx, conn); err != nil {
			conn.Close(ctx)
			return nil, err
		}
		return conn, nil
	})
}

// inEachDatabase runs a step in the databases whose commits this shard's log orders, all at the same time.
func (se *Session) inEachDatabase(ctx context.Context, step database.Step) error {
	return se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error { return se.databases.Control(ctx, conn, step) })
}
