package gateway

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/turns"
	"quorate/test/eventually"
)

// orderBy gives the follower's gateway another order for one test.
func (s *keptScene) orderBy(cfg turns.Config) (restore func()) {
	all := s.gateways[s.follower()].sessions
	set := func(moving, recovering *turns.Queue) {
		all.mu.Lock()
		defer all.mu.Unlock()
		all.moving, all.recovering = moving, recovering
	}
	moving, recovering := all.moving, all.recovering
	set(turns.New(cfg), turns.New(cfg))
	return func() { set(moving, recovering) }
}

// The lane of idle sessions never opens, as if thousands were ahead. Clients go on all the same when they send a request.
func testWaitingFirst(t *testing.T, s *keptScene) {
	for _, change := range []struct {
		name      string
		do        func()
		listeners int
	}{
		{name: "a failover", do: func() { s.failOver(false) }},
		{name: "a transfer", listeners: 1, do: func() {
			_, release := s.gateways[s.leads].local.Hold(t.Context(), routing.MainShard, s.follower())
			s.leads = s.follower()
			s.log.open(s.leads)
			s.advance()
			s.elect(s.leads)
			release(false)
		}},
	} {
		g, restore := s.gateways[s.follower()], s.orderBy(turns.Config{Waiting: 1, Within: time.Minute})
		arrived := func(conn *pgx.Conn) bool { return g.sessions.find(keyOf(conn)).server().Region == s.leads }
		clients := []*pgx.Conn{s.client("SET work_mem = '5MB'"), s.client("SET work_mem = '5MB'"), s.client("SET work_mem = '5MB'")}
		var listeners []*pgx.Conn
		for range change.listeners {
			listeners = append(listeners, s.client("LISTEN news"))
		}
		change.do()
		for _, conn := range listeners {
			eventually.True(t, 30*time.Second, "a listener moves without a request", func() bool { return arrived(conn) })
			conn.Close(t.Context())
		}
		for i, conn := range clients {
			if slices.ContainsFunc(clients[i:], arrived) {
				t.Errorf("after %s an idle session has gone ahead of its turn", change.name)
			}
			s.awaitSessions(func(one *session) bool { return one.key != keyOf(conn) || one.transit.waits != nil })
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			var got string
			if err := conn.QueryRow(ctx, "SHOW work_mem").Scan(&got); err != nil || got != "5MB" || !arrived(conn) {
				t.Fatalf("after %s a client that waits gets %q: %v", change.name, got, err)
			}
			conn.Close(t.Context())
		}
		restore()
	}
}

// A session that may have got a lock from a routine ends without a turn and without a request.
func testIdleHolderEnds(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "CREATE FUNCTION take_lead() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(9)'")
	eventually.True(t, time.Minute, "the gateway knows the routine", func() bool {
		routines := s.gateways[s.follower()].first.routines.Load()
		return routines != nil && slices.Contains(routines.WrittenChangers(), "take_lead")
	})
	defer s.orderBy(turns.Config{})()
	holder := newRawClient(t, s.dsn(s.follower(), "client:secret", ""))
	defer holder.conn.Close()
	holder.send(&pgproto3.Query{String: "SELECT take_lead()"})
	holder.answer()
	s.failOver(false)
	if got, ended := holder.answer(); !ended || !strings.Contains(holder.detail, "take_lead") {
		t.Errorf("the holder of a lock gets %q, %s", got, holder.detail)
	}
}
