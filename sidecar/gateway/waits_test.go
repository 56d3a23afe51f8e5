package gateway

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// givenUpWithin is half of the time after which most waits end by themselves.
const givenUpWithin = 5 * time.Second

// requestForm says how a request meets a wait.
type requestForm int

const (
	shortRequest requestForm = iota
	longRequest              // the gateway reads it in pieces, when the reason to wait is there
	lastPiece                // its first piece has reached the server before that
)

func (f requestForm) String() string {
	return [...]string{"a short request", "a long request", "the last piece of a request"}[f]
}

// gatewayWait is a place where the gateway holds a request or its answer.
type gatewayWait struct {
	name    string
	dsn     func() string // nil: listen.postgres of the follower
	prepare []string      // each client runs these first
	sql     string        // of the request; empty: an INSERT
	// begin makes the reason to wait, which lasts until end.
	begin func(sessions []*session) (end func())
	waits func(*session) bool // nil: the gateway has the request

	midway bool          // the wait also holds the rest of a request; the others let that pass
	mayEnd []requestForm // a cancel may end the session, because the server has a part of the request or owes the gateway an answer
	ending string        // the SQLSTATE of that; empty: 57P01
}

// Each wait ends at a cancel, and when the client leaves, although its reason lasts. The request does not run afterwards.
func TestEachWaitEndsWithItsClient(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	s := startKept(t)
	var changes atomic.Uint64
	for _, g := range s.gateways {
		g.FollowSchema(changes.Load)
	}
	every, inPieces := []requestForm{shortRequest, longRequest, lastPiece}, []requestForm{longRequest, lastPiece}
	asks := func(one *session) bool { return one.asking != nil && one.flow.Waiting() }
	lag := func([]*session) func() {
		s.behind.Store(true)
		return func() { s.behind.Store(false) }
	}
	// stall stops all bytes between the gateways and the clients' server sessions.
	stall := func(each func(*session)) func([]*session) func() {
		return func(sessions []*session) func() {
			s.link.mu.Lock()
			for _, one := range sessions {
				each(one)
			}
			return s.link.mu.Unlock
		}
	}
	idle := func(*session) {}

	withoutShards := []gatewayWait{
		{name: "a level of reading", begin: lag, midway: true, mayEnd: []requestForm{lastPiece},
			dsn: func() string { return s.readDSN(s.follower(), "client:secret") + "quorate.read=linearizable" }},
		{name: "the question for the level", prepare: []string{"SET quorate.read = local"}, begin: stall(idle), waits: asks, mayEnd: every},
		{name: "the reading of the state", waits: asks, begin: stall(func(one *session) { one.movers.Go(one.keeping.read) })},
		{name: "a turn for notifications", prepare: []string{"LISTEN news"}, waits: asks, mayEnd: every, begin: stall(func(one *session) {
			underLock([]*session{one}, func(one *session) { one.listening.recheck = true }) // so that the turn asks the server
			one.listening.wantTurn()
		})},
		{name: "the long transactions of others at a transfer", begin: func(sessions []*session) func() {
			underLock(sessions, (*session).park)
			return func() { underLock(sessions, (*session).unpark) }
		}},
		{name: "a transfer that is given up", midway: true, mayEnd: []requestForm{lastPiece}, begin: func([]*session) func() {
			release := s.hold(time.Second)
			return func() { release(true) }
		}},
		{name: "a transfer", begin: func([]*session) func() {
			release := s.hold(time.Hour)
			return func() { s.handOver(release) }
		}},
		{name: "a failover", begin: func([]*session) func() {
			s.loseLeader()
			return func() { s.failOver(false) }
		}},
		{name: "a COMMIT without a majority", sql: "DO $$BEGIN RAISE INFO 'r1:1:2:3' USING ERRCODE = '" + sqlnotice.Announcement +
			"'; RAISE INFO 'on' USING ERRCODE = '" + sqlnotice.LeftWaiting + "'; END$$",
			waits: func(one *session) bool { return one.giveUp != nil }, midway: true, mayEnd: every, ending: "08007",
			begin: func([]*session) func() {
				s.set(func() { s.confirmed = func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() } })
				return func() { s.set(func() { s.confirmed = nil }) }
			}},
	}
	const readsShard = "INSERT INTO written SELECT n FROM elsewhere"
	inShard := []string{"SET search_path = public, eu", "TABLE elsewhere"}
	besideShard := []gatewayWait{
		{name: "another shard", prepare: inShard, sql: readsShard, begin: lag, midway: true, mayEnd: inPieces},
		{name: "the question for the search path", prepare: inShard[:1], sql: readsShard, begin: stall(idle), waits: asks, mayEnd: every},
		// A request waits for a survey for a second, and then for all shards.
		{name: "a survey", prepare: inShard, sql: readsShard, midway: true, mayEnd: inPieces, begin: func([]*session) func() {
			postgrestest.Exec(s.t, s.admin, "BEGIN", "LOCK pg_policy")
			changes.Add(1)
			catchUp := lag(nil)
			return func() { catchUp(); postgrestest.Exec(s.t, s.admin, "ROLLBACK") }
		}},
	}

	for _, wait := range withoutShards {
		t.Run(wait.name, func(t *testing.T) { s.t = t; s.giveUpIn(wait) })
	}
	t.Run("a login without a leader", func(t *testing.T) { s.t = t; s.leaveAtLogin() })
	postgrestest.Exec(t, s.admin, "CREATE SCHEMA eu CREATE TABLE elsewhere (n int)", "INSERT INTO eu.elsewhere VALUES (1)",
		"CREATE SCHEMA other CREATE TABLE elsewhere (n int)", "GRANT USAGE ON SCHEMA eu TO client", "GRANT SELECT ON eu.elsewhere TO client")
	s.place("eu", "eu", s.follower())
	for _, g := range s.gateways {
		eventually.True(t, time.Minute, "the shard is known", func() bool { _, shards, _ := g.leaders.Regions(); return shards == 2 })
		changes.Add(1)
	}
	for _, wait := range besideShard {
		for _, g := range s.gateways {
			eventually.True(t, time.Minute, "the schema is surveyed", func() bool { return g.resurvey(t.Context(), g.first, surveyedWithin) })
		}
		t.Run(wait.name, func(t *testing.T) { s.t = t; s.giveUpIn(wait) })
	}
}

func underLock(sessions []*session, do func(*session)) {
	for _, one := range sessions {
		one.mu.Lock()
		do(one)
		one.mu.Unlock()
	}
}

// waitingClient gives up a request in one way.
type waitingClient struct {
	*impatientClient
	form    requestForm
	cancels bool   // otherwise it leaves
	rest    []byte // of the request
	ended   bool
}

// giveUpIn has a client of each kind meet a wait.
func (s *keptScene) giveUpIn(wait gatewayWait) {
	if wait.waits == nil {
		wait.waits = func(one *session) bool { return one.flow.Waiting() }
	}
	var clients []*waitingClient
	var sessions []*session
	for _, form := range []requestForm{shortRequest, longRequest, lastPiece} {
		for _, cancels := range []bool{true, false} {
			if form != lastPiece || wait.midway {
				c := s.newWaitingClient(wait, form, cancels)
				defer c.conn.Close()
				clients, sessions = append(clients, c), append(sessions, c.gateway.sessions.find(c.key))
			}
		}
	}
	func() {
		defer wait.begin(sessions)()
		for _, c := range clients {
			c.write(c.rest)
		}
		for _, c := range clients {
			c.awaitLocked(wait.waits)
		}
		for _, c := range clients {
			if c.cancels {
				c.gateway.cancel(s.t.Context(), c.key)
			} else {
				c.conn.Close()
			}
		}
		deadline := time.Now().Add(givenUpWithin)
		for _, c := range clients {
			c.checkGivenUp(wait, deadline)
		}
	}()
	for _, c := range clients {
		if !c.ended && !s.t.Failed() {
			c.ask("SELECT 1", "T", "D [1]", "C SELECT 1", "Z I")
		}
		c.conn.Close()
		c.await(func(one *session) bool { return one == nil })
	}
	s.expectNoRows()
	postgrestest.Exec(s.t, s.admin, "TRUNCATE written")
}

func (s *keptScene) newWaitingClient(wait gatewayWait, form requestForm, cancels bool) *waitingClient {
	dsn, sql := s.dsn(s.follower(), "client:secret", ""), cmp.Or(wait.sql, "INSERT INTO written VALUES (1)")
	if wait.dsn != nil {
		dsn = wait.dsn()
	}
	name := fmt.Sprint(form, map[bool]string{true: " that is cancelled", false: " whose client leaves"}[cancels])
	c := &waitingClient{impatientClient: newImpatientClient(s, dsn, givenUp{name: name}), form: form, cancels: cancels}
	for _, statement := range wait.prepare {
		c.send(&pgproto3.Query{String: statement})
		if got, ended := c.answer(); ended || codeIn(got) != "" {
			s.t.Fatalf("%s gets %q", statement, got)
		}
	}
	s.awaitRead()
	const long = 10 * readbuffer.SmallBytes
	switch form {
	case shortRequest:
		c.rest = encoded(&pgproto3.Query{String: sql})
	case longRequest:
		c.rest = longQuery(sql, long)
	case lastPiece:
		request := longParse(sql, long)
		c.rest = request[long-100:]
		c.write(request[:long-100])
		c.awaitLocked(func(one *session) bool { return one.track.Partial() && !hasSent(one.socket) && !one.flow.Waiting() })
	}
	return c
}

func (c *waitingClient) write(b []byte) {
	if _, err := c.conn.Write(b); err != nil {
		c.t.Fatalf("%s: %v", c.name, err)
	}
}

// checkGivenUp checks that the client has its error, or that its session is gone, by a deadline.
func (c *waitingClient) checkGivenUp(wait gatewayWait, deadline time.Time) {
	within := max(time.Until(deadline), time.Second) // another client may have used the time up
	if !c.cancels {
		c.ended = true
		gone := func(context.Context) error {
			if c.gateway.sessions.find(c.key) != nil {
				return fmt.Errorf("%s: the session is still there", c.name)
			}
			return nil
		}
		const pause = 10 * time.Millisecond
		if err := eventually.Poll(c.t.Context(), within, eventually.Pause{Min: pause, Max: pause}, gone); err != nil {
			c.t.Error(err)
		}
		return
	}
	late := time.AfterFunc(within, func() { c.conn.Close() })
	defer late.Stop()
	var got []string
	got, c.ended = c.answer()
	ending := "FATAL " + cmp.Or(wait.ending, refusal.CodeAdminShutdown)
	ends := len(got) > 0 && strings.HasPrefix(got[len(got)-1], ending)
	if !slices.Equal(got, []string{"E 57014", "Z I"}) && !(ends && slices.Contains(wait.mayEnd, c.form)) {
		c.t.Errorf("%s gets %q", c.name, got)
	}
}

// leaveAtLogin has a client go away while its login waits for a leader. It has no key yet with which it could cancel.
func (s *keptScene) leaveAtLogin() {
	s.elect("")
	defer s.elect(s.leads)
	g := s.gateways[s.follower()]
	conn, err := net.Dial("tcp", g.cfg.Region.Listen.Postgres)
	if err != nil {
		s.t.Fatal(err)
	}
	defer conn.Close()
	startup := &pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "client", "database": "app"}}
	if _, err := conn.Write(encoded(startup)); err != nil {
		s.t.Fatal(err)
	}
	pending := g.listeners[0].pending.unknown
	eventually.True(s.t, time.Minute, "the login waits", func() bool { return pending.Len() == 1 })
	conn.Close()
	eventually.True(s.t, givenUpWithin, "the login ends", func() bool { return pending.Len() == 0 })
}
