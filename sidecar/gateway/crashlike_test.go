package gateway

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/tracker"
	"quorate/test/skip"
)

// sessionStates are statements that each give a session another reason to go on or to end at a failover.
var sessionStates = []string{"SELECT 1", "SET work_mem = '5MB'", "CREATE TEMP TABLE mine ()", "PREPARE mine AS SELECT 1", "SELECT pg_advisory_lock(1)",
	"SELECT changes_session()", "SELECT takes_lock()", "LISTEN news", "SET synchronous_commit = on", "SET quorate.keep_session = off",
	"BEGIN; SELECT pg_advisory_xact_lock(1)", "BEGIN; DECLARE mine CURSOR FOR SELECT 1"}

// Generated conversations under safe and off begin in each of sessionStates, and lose their leader once, at a random
// message. Each client must see what a crash could show it, and the error must be true.
func TestFailoverLooksLikeCrash(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	scene := startKept(t)
	postgrestest.Exec(t, scene.admin, "CREATE FUNCTION changes_session() RETURNS void LANGUAGE plpgsql AS $$BEGIN SET work_mem = '7MB'; END$$",
		"CREATE FUNCTION takes_lock() RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_xact_lock(5)'")
	seen := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+2**seeds && !t.Failed(); seed++ {
		c := &lossyConversation{keptScene: scene, random: rand.New(rand.NewPCG(seed, 1)), seen: seen, status: 'I', prepared: map[string]bool{}}
		c.history = []string{fmt.Sprintf("replay: -gateway.seed=%d -gateway.seeds=1", seed)}
		c.loseOnce(sessionStates[seed%uint64(len(sessionStates))])
	}
	t.Log(seen)
	for _, what := range []string{"idle, I", "idle, T", "idle, E", "asking, I", "asking, T", "asking, E", "lost with an id", "lost without an id", "goes on", "57P01"} {
		if *seeds >= 60 && seen[what] == 0 {
			t.Errorf("no conversation came to %q", what)
		}
	}
}

// loseOnce runs a conversation of TestFailoverLooksLikeCrash.
func (c *lossyConversation) loseOnce(state string) {
	postgrestest.Exec(c.t, c.admin, "TRUNCATE written")
	keep := choose(c.random, "safe", "safe", "safe", "off")
	c.history = append(c.history, "  "+keep)
	c.kept = newRawClient(c.t, c.dsn(choose(c.random, c.names...), "client:secret", "application_name=kept&quorate.keep_session="+keep))
	defer c.kept.conn.Close()
	wrote := c.converse(generatedRequest{state, []pgproto3.FrontendMessage{&pgproto3.Query{String: state}}}, false)
	for n := range c.random.IntN(6) {
		wrote = c.converse(c.generate(n), wrote)
	}
	r, before, crash, passes := c.generate(10), c.rows("kept"), c.random.IntN(4) == 0, c.random.IntN(4)-1
	if c.random.IntN(3) == 0 {
		c.seen["idle, "+string(c.status)]++
		c.failOver(crash)
		c.awaitSessions(func(one *session) bool { return one.backend.Region == c.leads })
		r.messages = []pgproto3.FrontendMessage{&pgproto3.Query{String: "SELECT 1"}}
		c.history = append(c.history, fmt.Sprintf("  the leader is lost; crash: %v", crash))
		c.kept.send(r.messages...)
	} else {
		c.seen["asking, "+string(c.status)]++
		c.history = append(c.history, fmt.Sprintf("  the leader is lost after %d messages of the answer to %s; crash: %v", passes, r.sql, crash))
		reached := c.link.arm(passes)
		c.kept.send(r.messages...)
		<-reached
		c.failOver(crash)
	}
	got, ended := c.kept.answer()
	inLog := c.rows("kept") != before
	if !ended { // it may end after its answer
		inLog, wrote = false, false
		rest, over := c.kept.ask("SELECT 1")
		got, ended = append(got, rest...), over
	}
	c.history = append(c.history, fmt.Sprintf("  %q, %s", got, c.kept.detail))
	c.checkLooksLikeCrash(got)
	switch last := strings.Join(got[max(0, len(got)-1):], ""); {
	case !ended:
		c.seen["goes on"]++
	case strings.HasSuffix(last, "was not committed") && inLog, strings.HasSuffix(last, "was committed") && !inLog:
		c.failf("the log has the request: %v", inLog)
	case strings.HasSuffix(last, "was not committed"):
		c.checkLostID(last, wrote && !slices.Contains(got, "C ROLLBACK"))
	case strings.HasPrefix(last, "FATAL "):
		c.seen[last[6:11]]++
	}
}

// converse runs a request without a loss. It returns whether the open transaction has written since, or before.
func (c *lossyConversation) converse(r generatedRequest, wrote bool) bool {
	c.kept.send(r.messages...)
	got, ended := c.kept.answer()
	if c.history = append(c.history, fmt.Sprintf("  %c %s: %q", c.status, r.sql, got)); ended {
		c.failf("the session has ended without a loss")
	}
	if parse, parses := r.messages[0].(*pgproto3.Parse); parses && parse.Name != "" && got[0] == "1" {
		c.prepared[parse.Name] = true
	}
	for _, m := range got {
		wrote = strings.HasPrefix(m, "C INSERT") || wrote && m != "C COMMIT" && m != "C ROLLBACK"
	}
	c.status = got[len(got)-1][2]
	return wrote && c.status == 'T'
}

var unlikeCrash = regexp.MustCompile(`^(E 40|FATAL )`)

// checkLooksLikeCrash fails if a session has ended with another class than 08 or 57, or was told class 40.
func (c *lossyConversation) checkLooksLikeCrash(got []string) {
	for _, m := range got {
		if unlikeCrash.MatchString(m) && !strings.HasPrefix(m, "FATAL 08") && !strings.HasPrefix(m, "FATAL 57") {
			c.failf("no crash ends a session with %q", m)
		}
	}
}

// checkLostID checks that a client can ask quorate.outcome for a lost transaction that has written, and that the id is not
// that of an earlier transaction.
func (c *lossyConversation) checkLostID(last string, wrote bool) {
	if !strings.HasPrefix(last, "FATAL 08007") {
		if c.seen["lost without an id"]++; wrote {
			c.failf("the error has no id, although the transaction has written")
		}
		return
	}
	c.seen["lost with an id"]++
	var committed bool
	xid := tracker.XidOf(c.kept.detail)
	if err := c.admin.QueryRow(c.t.Context(), "SELECT EXISTS (SELECT FROM written WHERE id::text::bigint = $1)", xid).Scan(&committed); err != nil || committed || xid == 0 {
		c.failf("%q is not the id of a lost transaction: %v", c.kept.detail, err)
	}
}

// 40001 ends a session only where its program may rely on that: under always.
func TestFailoverErrorIsChosen(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	s := startKept(t)
	const temporary = "CREATE TEMP TABLE mine ()"
	cases := []struct{ gateway, keep, state, want string }{
		{"r2", "safe", "", "08007"}, {"r2", "safe", temporary, "08007"}, {"r1", "safe", "", "08007"},
		{"r1", "always", temporary, "40001"}, {"r1", "safe", "SET quorate.keep_session = always;" + temporary, "40001"},
		{"r1", "always", "SET quorate.keep_session = safe;" + temporary, "08007"},
	}
	var clients []*rawClient
	for _, c := range cases {
		client := newRawClient(t, s.dsn(c.gateway, "client:secret", "quorate.keep_session="+c.keep))
		t.Cleanup(func() { client.conn.Close() })
		client.ask(c.state)
		clients = append(clients, client)
	}
	s.awaitRead()
	for _, client := range clients {
		client.ask("BEGIN; INSERT INTO written VALUES (1)")
	}
	reached := s.link.arm(-1) // A session that cannot be kept learns its outcome only if a request is open.
	for _, client := range clients {
		client.send(&pgproto3.Query{String: "COMMIT"})
	}
	<-reached
	s.awaitSessions(func(one *session) bool { return one.track.Due() })
	s.failOver(false)
	for i, c := range cases {
		if got, _ := clients[i].answer(); len(got) == 0 || !strings.HasPrefix(got[len(got)-1], "FATAL "+c.want) {
			t.Errorf("%v gets %q", c, got)
		}
	}
}
