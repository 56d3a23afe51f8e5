package cluster

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// TestPgxOutlastsLeaders takes pgx through killed leaders, in each of its ways to send a statement. A client has one
// connection, and the one rule to repeat a transaction on 40001. Its table has no key, and has one row for each success.
func TestPgxOutlastsLeaders(t *testing.T) {
	const gateway = "r4"
	// Rows without a key cannot be undone one by one, so a killed leader may need a new copy.
	c := Start(t, Options{Regions: 4, Gateways: []string{gateway}, AllowCopies: true})
	c.Exec(c.Leader(), "CREATE TABLE unkeyed (mode text, n int)")
	modes := []string{"cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol"}
	successes := make([]atomic.Int64, len(modes))
	var repeated atomic.Int64
	var clients sync.WaitGroup
	var stopped atomic.Bool
	stop := func() {
		stopped.Store(true)
		clients.Wait()
	}
	defer stop()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i, mode := range modes {
		conn, err := pgx.Connect(ctx, c.GatewayAt(gateway, "gateway", "")+"?"+KeepAlways+"&default_query_exec_mode="+mode)
		if err != nil {
			t.Fatal(err)
		}
		clients.Go(func() {
			defer conn.Close(ctx)
			for !stopped.Load() {
				err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
					_, err := tx.Exec(ctx, "INSERT INTO unkeyed VALUES ($1, $2)", mode, successes[i].Load())
					sleep(ctx, 30*time.Millisecond) // The client is in a block for most of the time.
					return err
				})
				switch {
				case err == nil:
					successes[i].Add(1)
				case Repeatable(err):
					repeated.Add(1)
				default:
					t.Errorf("%s: %v", mode, err)
					return
				}
			}
		})
	}
	goOn := func() {
		t.Helper()
		for i, mode := range modes {
			before := successes[i].Load()
			c.Eventually(time.Minute, "commits with "+mode, func(context.Context) error {
				if n := successes[i].Load() - before; n < 3 && !t.Failed() {
					return fmt.Errorf("%d have succeeded", n)
				}
				return nil
			})
		}
	}
	first := c.Names[0]
	for _, part := range []sandbox.Part{sandbox.Both, sandbox.Postgres} {
		c.HandOver(first) // It is the preferred leader, so that no planned transfer follows.
		goOn()
		c.KillNow(first, part)
		c.Leader(c.Others(first)...)
		goOn()
		c.StartAgain(first)
	}
	stop()
	c.AwaitEqual()
	for i, mode := range modes {
		got := query[[]int64](c, first, "SELECT ARRAY[count(*), count(DISTINCT n)] FROM unkeyed WHERE mode = $1", mode)
		if want := successes[i].Load(); got[0] != want || got[1] != want {
			t.Errorf("%s had %d successes, and has %d rows, %d of them distinct", mode, want, got[0], got[1])
		}
	}
	if repeated.Load() == 0 {
		t.Error("no transaction was lost with a leader")
	}
}
