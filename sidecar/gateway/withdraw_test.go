package gateway

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// givenUp is what a client sends while it has to wait, and then gives up.
type givenUp struct {
	name     string
	inBlock  bool
	messages []pgproto3.FrontendMessage
	statuses string // one for each request, which fails; empty: the client closes its connection instead
	flushes  bool   // the client waits for the error before it sends Sync
}

func givenUpRequests() []givenUp {
	const insert = "INSERT INTO written VALUES (1)"
	type messages = []pgproto3.FrontendMessage
	simple := func(sql string) messages { return messages{&pgproto3.Query{String: sql}} }
	run := func(sql string) messages {
		return messages{&pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{}}
	}
	end := messages{&pgproto3.Sync{}}
	return []givenUp{
		{name: "a query", messages: simple(insert), statuses: "I"},
		{name: "a long query", messages: simple(insert + strings.Repeat(", (1)", 5000)), statuses: "I"},
		{name: "the extended protocol", messages: slices.Concat(run(insert), run(insert), end), statuses: "I"},
		{name: "no Sync yet", messages: append(run(insert), &pgproto3.Flush{}), statuses: "I", flushes: true},
		{name: "a pipeline", messages: slices.Repeat(slices.Concat(run(insert), end), 200), statuses: strings.Repeat("I", 200)},
		{name: "behind BEGIN", messages: slices.Concat(simple("BEGIN"), run(insert), end), statuses: "EE"},
		{name: "a whole transaction", messages: slices.Concat(run("BEGIN"), end, simple(insert), run("COMMIT"), end), statuses: "EEI"},
		{name: "a closed connection", messages: simple(insert)},
		{name: "in a block", inBlock: true, messages: simple(insert), statuses: "E"},
		{name: "COMMIT", inBlock: true, messages: simple("COMMIT"), statuses: "I"},
		{name: "the next block", inBlock: true, messages: slices.Concat(simple("ROLLBACK"), simple("BEGIN")), statuses: "IE"},
	}
}

// A request that no server has yet never runs if its client gives it up. A cancel is answered while the reason to
// wait lasts, and the session goes on in the state that the client was told.
func TestRequestsThatAreGivenUp(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	s := startKept(t)
	writes := func() string { return s.dsn(s.follower(), "client:secret", "") }
	for _, wait := range []struct {
		name   string
		dsn    func() string
		blocks bool // sessions in a transaction block go on too
		begin  func() (end func())
	}{
		{"a failover", writes, true, func() func() {
			s.loseLeader()
			return func() { s.failOver(false) }
		}},
		{"a transfer", writes, false, func() func() {
			release := s.hold(time.Hour)
			return func() { s.handOver(release) }
		}},
		{"a transfer that is given up", writes, true, func() func() {
			release := s.hold(time.Second)
			return func() { release(true) }
		}},
		{"a fresh read", func() string { return s.readDSN(s.follower(), "client:secret") + "quorate.read=linearizable" }, true, func() func() {
			s.behind.Store(true)
			return func() { s.behind.Store(false) }
		}},
	} {
		t.Run(wait.name, func(t *testing.T) {
			s.t = t
			var clients []*impatientClient
			for _, request := range givenUpRequests() {
				if wait.blocks || !request.inBlock {
					clients = append(clients, newImpatientClient(s, wait.dsn(), request))
				}
			}
			end := wait.begin()
			for _, c := range clients {
				c.giveUp()
			}
			end()
			for _, c := range clients {
				c.goOn()
			}
			s.expectNoRows()
		})
	}
	t.Run("the rest of a request", func(t *testing.T) {
		s.t = t
		c := newImpatientClient(s, writes(), givenUp{name: "a frozen session"})
		c.send(&pgproto3.Parse{Query: "SELECT 1"}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Flush{})
		c.awaitLocked(func(one *session) bool { return one.track.Partial() })
		release := s.hold(time.Second)
		c.send(&pgproto3.Parse{Query: "INSERT INTO written VALUES (1)"}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{})
		c.awaitLocked(func(one *session) bool { return one.flow.Waiting() })
		c.gateway.cancel(t.Context(), c.key)
		got, ended := c.answer()
		release(true)
		if !ended || len(got) == 0 || !strings.HasPrefix(got[len(got)-1], "FATAL 57P01") {
			t.Errorf("the client gets %q", got)
		}
		s.expectNoRows()
	})
}

// hold begins a transfer to the follower, which waits so long for open transactions.
func (s *keptScene) hold(within time.Duration) (release func(stays bool)) {
	ctx, cancel := context.WithTimeout(s.t.Context(), within)
	defer cancel()
	_, release = s.gateways[s.leads].local.Hold(ctx, routing.MainShard, s.follower())
	s.awaitSessions(func(one *session) bool { return one.flow.Frozen() })
	return release
}

// handOver ends what hold has begun.
func (s *keptScene) handOver(release func(stays bool)) {
	s.leads = s.follower()
	s.log.open(s.leads)
	s.advance()
	s.elect(s.leads)
	release(false)
}

// loseLeader returns when all sessions wait for the next one.
func (s *keptScene) loseLeader() {
	s.elect("")
	s.link.cut(true)
	s.awaitSessions(func(one *session) bool { return one.flow.Lost() })
}

// expectNoRows looks when the server has ended the clients' sessions, and so has run all that it was sent.
func (s *keptScene) expectNoRows() {
	s.t.Helper()
	eventually.True(s.t, time.Minute, "the server's sessions end", func() bool {
		var open bool
		err := s.admin.QueryRow(s.t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE usename = 'client')").Scan(&open)
		if err != nil {
			s.t.Fatal(err)
		}
		return !open
	})
	var rows int
	if err := s.admin.QueryRow(s.t.Context(), "SELECT count(*) FROM written").Scan(&rows); err != nil || rows != 0 {
		s.t.Errorf("requests that were given up have written %d rows: %v", rows, err)
	}
}

type impatientClient struct {
	*rawClient
	givenUp
	gateway *Gateway
	key     pgwire.CancelKey
}

func newImpatientClient(s *keptScene, dsn string, request givenUp) *impatientClient {
	conn := connect(s.t, dsn)
	c := &impatientClient{givenUp: request, gateway: s.gateways[s.follower()], key: keyOf(conn)}
	socket := postgrestest.Socket(s.t, conn)
	c.rawClient = &rawClient{t: s.t, conn: socket, Frontend: pgproto3.NewFrontend(socket, socket)}
	if request.inBlock {
		c.ask("BEGIN", "C BEGIN", "Z T")
	}
	return c
}

func (c *impatientClient) expect(want ...string) {
	c.t.Helper()
	if got, _ := c.answer(); !slices.Equal(got, want) {
		c.t.Fatalf("%s: the client gets %q, want %q", c.name, got, want)
	}
}

func (c *impatientClient) ask(sql string, want ...string) {
	c.t.Helper()
	c.send(&pgproto3.Query{String: sql})
	c.expect(want...)
}

// await waits until something is true of the client's session, which is nil when it has ended.
func (c *impatientClient) await(is func(*session) bool) {
	c.t.Helper()
	eventually.True(c.t, time.Minute, "the session of "+c.name+" gets there", func() bool { return is(c.gateway.sessions.find(c.key)) })
}

// awaitLocked is await for what session.mu guards.
func (c *impatientClient) awaitLocked(is func(*session) bool) {
	c.t.Helper()
	c.await(func(s *session) bool {
		if s == nil {
			c.t.Fatalf("%s: the session has ended", c.name)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		return is(s)
	})
}

func (c *impatientClient) giveUp() {
	c.send(c.messages...)
	c.awaitLocked(func(s *session) bool { return s.flow.Waiting() })
	if c.statuses == "" {
		c.conn.Close()
		c.await(func(s *session) bool { return s == nil || hasLeft(s.socket) })
		return
	}
	c.gateway.cancel(c.t.Context(), c.key)
	if c.flushes {
		_ = c.conn.SetReadDeadline(time.Now().Add(time.Minute))
		m, err := c.Receive()
		if e, ok := m.(*pgproto3.ErrorResponse); !ok || e.Code != "57014" {
			c.t.Fatalf("%s: the client gets %+v: %v", c.name, m, err)
		}
		c.send(&pgproto3.Execute{}, &pgproto3.Sync{})
		c.expect("Z " + c.statuses)
		return
	}
	for _, status := range c.statuses {
		c.expect("E 57014", fmt.Sprintf("Z %c", status))
	}
}

// goOn checks that the server has the transaction as the client was told, and ends the session.
func (c *impatientClient) goOn() {
	if strings.HasSuffix(c.statuses, "E") {
		c.send(&pgproto3.Query{String: "INSERT INTO written VALUES (2)"})
		if got, _ := c.answer(); len(got) != 2 || got[1] != "Z E" {
			c.t.Fatalf("%s: a statement in the failed block gets %q", c.name, got)
		}
		c.ask("ROLLBACK", "C ROLLBACK", "Z I")
	}
	if c.statuses != "" {
		c.ask("SELECT 1", "T", "D [1]", "C SELECT 1", "Z I")
		c.conn.Close()
	}
	c.await(func(s *session) bool { return s == nil })
}
