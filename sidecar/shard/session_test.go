package shard

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/sidecar/postgres/pgserver/purpose"
)

// Many shards share a few control connections. A step that has begun is finished, although
// its caller gives up, and none begins afterwards.
func TestShardsShareControlConnections(t *testing.T) {
	open, _ := ownDatabase(t, "controls")
	db := open()
	_, eu := withShard()
	over := make(chan struct{})
	controls := NewControls(over)
	defer controls.Close(context.Background())
	part := func() *Session { return eu.NewSession(SessionConfig{Controls: controls}) }
	pids := make(chan uint32, 100)
	var shards errgroup.Group
	for range 20 {
		se := part()
		if err := controls.add(func() (*pgx.Conn, error) { return db.Connect(t.Context(), purpose.Control) }); err != nil {
			t.Fatal(err)
		}
		shards.Go(func() error {
			return se.Control(t.Context(), func(ctx context.Context, conn *pgx.Conn) error {
				pids <- conn.PgConn().PID()
				_, err := conn.Exec(ctx, "SELECT pg_sleep(0.01)")
				return err
			})
		})
	}
	if err := shards.Wait(); err != nil {
		t.Fatal(err)
	}
	close(pids)
	used := map[uint32]bool{}
	for pid := range pids {
		used[pid] = true
	}
	if len(used) > controlsMax {
		t.Errorf("%d connections were used, want at most %d", len(used), controlsMax)
	}

	se := part()
	ctx, cancel := context.WithCancel(t.Context())
	err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		cancel()
		_, err := conn.Exec(ctx, "SELECT pg_sleep(0.05)")
		return err
	})
	if err != nil || se.uncertain != nil {
		t.Errorf("a step that had begun was broken off: %v, %v", err, se.uncertain)
	}
	err = se.Control(ctx, func(context.Context, *pgx.Conn) error { t.Error("a step begins after its caller gave up"); return nil })
	if !errors.Is(err, context.Canceled) {
		t.Errorf("error is %v", err)
	}
	err = se.Control(t.Context(), func(ctx context.Context, conn *pgx.Conn) error {
		sleep := conn.PgConn().Exec(ctx, "SELECT pg_sleep(60)") // it is sent when this returns
		close(over)
		return sleep.Close()
	})
	if err == nil || se.uncertain == nil {
		t.Errorf("a step outlives the session, or its outcome counts as known: %v, %v", err, se.uncertain)
	}
}

// A control connection that the server has ended between two steps is replaced, and leaves no doubt.
func TestEndedControlConnectionIsReplaced(t *testing.T) {
	open, _ := ownDatabase(t, "ended_controls")
	db := open()
	admin, err := db.Connect(t.Context(), purpose.Control)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close(context.Background())
	controls := NewControls(nil)
	defer controls.Close(context.Background())
	if controls.Reopener, err = db.NewReopener(t.Context(), admin); err == nil {
		err = controls.connect(t.Context(), db)
	}
	if err != nil {
		t.Fatal(err)
	}
	_, eu := withShard()
	se := eu.NewSession(SessionConfig{Controls: controls})
	for range 3 {
		var pid int
		var plans string
		err := se.Control(t.Context(), func(ctx context.Context, conn *pgx.Conn) error {
			return conn.QueryRow(ctx, "SELECT pg_backend_pid(), current_setting('plan_cache_mode')").Scan(&pid, &plans)
		})
		if err != nil || se.uncertain != nil || plans != "force_generic_plan" {
			t.Fatalf("a step has plan_cache_mode %q: %v, %v", plans, err, se.uncertain)
		}
		if _, err := admin.Exec(t.Context(), "SELECT pg_terminate_backend($1, 60000)", pid); err != nil {
			t.Fatal(err)
		}
	}
}
