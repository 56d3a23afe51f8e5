package gateway

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/skip"
)

var (
	firstSeed = flag.Uint64("gateway.seed", 1, "the seed of the first generated session")
	seeds     = flag.Uint64("gateway.seeds", 60, "how many generated sessions there are")
)

// Generated conversations lose their leader at a random message, several times each. A plain session with the same
// server gets the same requests, and a failure where the client got 40001. Both must get the same answers, and leave
// the same rows. A session that has chosen safe must end instead of getting that error.
func TestConversationsAcrossLoss(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	scene := startKept(t)
	seen := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+*seeds && !t.Failed(); seed++ {
		c := &lossyConversation{keptScene: scene, random: rand.New(rand.NewPCG(seed, 0)), seen: seen, status: 'I'}
		c.history = []string{fmt.Sprintf("replay: -gateway.seed=%d -gateway.seeds=1", seed)}
		c.run()
	}
	t.Log(seen)
	for _, what := range []string{"COMMIT in the log", "COMMIT not in the log", "sent again", "40001 in a block", "40001 outside", "ended, committed",
		"40001 again", "ended, safe", "answer from the log, simple", "answer from the log, extended"} {
		if *seeds >= 60 && seen[what] == 0 {
			t.Errorf("no conversation came to %q", what)
		}
	}
}

type lossyConversation struct {
	*keptScene
	random  *rand.Rand
	seen    map[string]int
	history []string

	kept, plain *rawClient
	status      byte            // as the plain session has it
	prepared    map[string]bool // by the text of the statement, which is its name too
	owed        bool            // a transaction was lost, and the client may get 40001 for it
	doomed      bool            // it must get that until the block ends
	safe        bool
}

// generatedRequest is one that ends with ReadyForQuery.
type generatedRequest struct {
	sql      string
	messages []pgproto3.FrontendMessage
}

func (r generatedRequest) commits() bool { return r.sql == "COMMIT" || r.sql == "END" }

// mayEndSession reports whether the request ends a transaction and does more.
func (r generatedRequest) mayEndSession() bool {
	return strings.Contains(r.sql, "CHAIN") || strings.Contains(r.sql, ";") && strings.Contains(r.sql, "COMMIT")
}

func choose[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func (c *lossyConversation) generate(n int) generatedRequest {
	insert := fmt.Sprintf("INSERT INTO written VALUES (%d)", n)
	all := []string{"BEGIN", "BEGIN", "BEGIN", "BEGIN", insert, insert, insert + ", (-1) RETURNING n", "BEGIN; " + insert, "SELECT generate_series(1, 2)", "SELECT 1/0", "BEGIN; " + insert + "; COMMIT"}
	switch c.status {
	case 'T':
		all = []string{insert, insert, insert, insert, insert, "COMMIT", "COMMIT", "COMMIT", "COMMIT", "END", "ROLLBACK", "SELECT 1", "SELECT 1/0", "SAVEPOINT s", "ROLLBACK TO s", "-- ping",
			choose(c.random, "COMMIT AND CHAIN", "COMMIT; "+insert, insert+"; COMMIT")}
	case 'E':
		all = []string{"ROLLBACK", "ROLLBACK", "COMMIT", insert, "ROLLBACK TO s", "-- ping"}
	}
	r := generatedRequest{sql: choose(c.random, all...)}
	name := choose(c.random, "", r.sql)
	switch {
	case strings.Contains(r.sql, ";") || c.random.IntN(3) == 0:
		r.messages = []pgproto3.FrontendMessage{&pgproto3.Query{String: r.sql}}
		return r
	case !c.prepared[name] && c.random.IntN(6) == 0:
		r.messages = []pgproto3.FrontendMessage{&pgproto3.Parse{Name: name, Query: r.sql}, &pgproto3.Describe{ObjectType: 'S', Name: name}, &pgproto3.Sync{}}
		r.sql = "only prepared"
		return r
	case !c.prepared[name]:
		r.messages = append(r.messages, &pgproto3.Parse{Name: name, Query: r.sql})
	}
	r.messages = append(r.messages, &pgproto3.Bind{PreparedStatement: name}, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{}, &pgproto3.Sync{})
	if strings.HasPrefix(r.sql, "INSERT") && c.random.IntN(3) == 0 { // the client may get a part of the answer before the commit
		r.messages = slices.Insert(r.messages, len(r.messages)-1-c.random.IntN(3), pgproto3.FrontendMessage(&pgproto3.Flush{}))
	}
	return r
}

func (c *lossyConversation) failf(format string, args ...any) {
	c.t.Helper()
	c.t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(c.history, "\n"))
}

func (c *lossyConversation) run() {
	postgrestest.Exec(c.t, c.admin, "TRUNCATE written")
	keep := choose(c.random, "always", "always", "always", "safe")
	c.safe, c.history = keep == "safe", append(c.history, "  "+keep)
	c.kept = newRawClient(c.t, c.dsn(choose(c.random, c.names...), "client:secret", "application_name=kept&quorate.keep_session="+keep))
	c.plain = newRawClient(c.t, fmt.Sprintf("postgres://client:secret@127.0.0.1:%d/app?application_name=plain", c.servers["r1"].Port))
	defer c.kept.conn.Close()
	defer c.plain.conn.Close()
	c.prepared = map[string]bool{}
	for n := range 30 {
		if !c.step(c.generate(n)) {
			return
		}
	}
	if kept, plain := c.rows("kept"), c.rows("plain"); kept != plain {
		c.failf("the session has written %s, and the plain one %s", kept, plain)
	}
}

func (c *lossyConversation) rows(by string) (rows string) {
	if err := c.admin.QueryRow(c.t.Context(), "SELECT concat(array_agg(n ORDER BY n)) FROM written WHERE by = $1", by).Scan(&rows); err != nil {
		c.failf("%v", err)
	}
	return rows
}

// step runs one request, and reports whether the session goes on.
func (c *lossyConversation) step(r generatedRequest) bool {
	before, lost, crash, passes := c.rows("kept"), c.random.IntN(8) == 0, c.random.IntN(4) == 0, c.random.IntN(5)-1
	if r.commits() && c.status == 'T' && c.random.IntN(2) == 0 { // the cases that matter most
		lost, passes = true, choose(c.random, -1, 0, 0, 1)
	}
	if strings.HasPrefix(r.sql, "INSERT") && c.status == 'I' && c.random.IntN(3) == 0 {
		lost, passes = true, allButReady
	}
	c.answers = nil
	switch {
	case lost && c.random.IntN(4) == 0:
		c.history = append(c.history, "  the leader is lost")
		c.failOver(crash)
		c.kept.send(r.messages...)
		c.owed, c.doomed, lost = c.status != 'I', c.status != 'I', false
		c.awaitSessions(func(one *session) bool { return one.backend.Region == c.leads })
	case lost:
		c.history = append(c.history, fmt.Sprintf("  the leader is lost after %d messages of the answer; crash: %v", passes, crash))
		reached := c.link.arm(passes)
		c.kept.send(r.messages...)
		<-reached
		c.failOver(crash)
		c.owed = true
	default:
		c.kept.send(r.messages...)
	}
	got, ended := c.kept.answer()
	inLog := c.rows("kept") != before
	c.history = append(c.history, fmt.Sprintf("  %c %s in %d messages: %q", c.status, r.sql, len(r.messages), got))
	answered := lost && inLog && c.answers[c.logged] != nil
	switch {
	case ended && answered:
		c.failf("the session has ended although the log has its answer")
	case ended && c.safe && c.status == 'I' && lost && passes <= 0 && !crash && !inLog && !r.mayEndSession():
		c.failf("the session has ended although its request could be sent again")
	case ended:
		c.checkEnding(r, got, inLog)
		return false
	case answered && passes == allButReady:
		c.seen["answer from the log, "+map[bool]string{true: "simple", false: "extended"}[len(r.messages) == 1]]++
	}
	c.awaitSessions(func(one *session) bool { return one.backend.Region == c.leads })
	was := c.status
	want := c.mirror(r, got)
	if !slices.Equal(got, want) {
		c.failf("a plain session gets %q", want)
	}
	failed := slices.Contains(got, "E 40001")
	switch {
	case failed && c.safe, c.doomed && c.safe, lost && c.safe && was == 'T' && r.sql == "ROLLBACK" && passes <= 0:
		c.failf("a session that has chosen safe goes on without its transaction")
	case c.doomed && !failed && r.sql != "ROLLBACK" && r.sql != "only prepared":
		c.failf("a request succeeds in a lost transaction")
	case failed && was == 'E':
		c.seen["40001 again"]++
	case failed && r.commits():
		c.seen["COMMIT not in the log"]++
	case failed:
		c.seen[map[bool]string{true: "40001 outside", false: "40001 in a block"}[was == 'I']]++
	case lost && inLog && r.commits() && passes <= 0:
		c.seen["COMMIT in the log"]++
	case lost && was == 'I' && passes <= 0 && crash && r.sql != "BEGIN":
		c.failf("a request was sent again after a crash")
	case lost && was == 'I' && passes <= 0:
		c.seen["sent again"]++
	}
	c.owed, c.doomed = c.owed && c.status != 'I', (c.doomed || failed) && c.status != 'I'
	return true
}

// mirror gives the plain session the request, or its failure, and returns what the client should have got.
func (c *lossyConversation) mirror(r generatedRequest, got []string) (want []string) {
	at := slices.Index(got, "E 40001")
	parse, parses := r.messages[0].(*pgproto3.Parse)
	if parses && parse.Name != "" && got[0] == "1" {
		c.prepared[parse.Name] = true
	}
	if at < 0 {
		c.plain.send(r.messages...)
		want, _ = c.plain.answer()
		c.status = want[len(want)-1][2]
		return want
	}
	if !c.owed || slices.Contains(got[:at], "C COMMIT") {
		c.failf("the client got 40001, and no transaction was lost")
	}
	if parses && got[0] == "1" {
		c.plain.send(parse, &pgproto3.Sync{})
		c.plain.answer()
	}
	fail := "SELECT 1/0"
	if r.commits() {
		fail = "ROLLBACK"
	} else if strings.HasPrefix(r.sql, "BEGIN") {
		fail = "BEGIN; " + fail
	}
	c.plain.send(&pgproto3.Query{String: fail})
	failure, _ := c.plain.answer()
	ready := failure[len(failure)-1]
	c.status = ready[2]
	return append(slices.Clone(got[:at+1]), ready)
}

// checkEnding checks that a session had a reason to end, and that its last message is true.
func (c *lossyConversation) checkEnding(r generatedRequest, got []string, inLog bool) {
	last := ""
	if len(got) > 0 {
		last = got[len(got)-1]
	}
	switch committed, absent := strings.HasSuffix(last, "was committed"), strings.HasSuffix(last, "was not committed"); {
	case committed && !inLog, absent && inLog:
		c.failf("the log has the request: %v", inLog)
	case committed:
		c.seen["ended, committed"]++
	}
	if c.safe {
		c.checkLooksLikeCrash(got)
	}
	// A client that writes to a connection that was closed may lose the error.
	if c.safe && c.owed && !inLog && (strings.HasSuffix(last, "the leader has changed; the transaction was not committed") || last == "" && c.status != 'I') {
		c.seen["ended, safe"]++
		return
	}
	unfinished := slices.ContainsFunc(got, func(m string) bool { return m == "C COMMIT" || m == "C ROLLBACK" || strings.HasPrefix(m, "E ") })
	if !c.owed && !r.mayEndSession() || !r.mayEndSession() && !unfinished && (!inLog || r.commits()) {
		c.failf("the session has ended without a reason")
	}
}

// rawClient speaks the protocol itself.
type rawClient struct {
	t    *testing.T
	conn net.Conn
	*pgproto3.Frontend
	detail string // of the error that has ended the session
}

func newRawClient(t *testing.T, dsn string) *rawClient {
	conn := postgrestest.Socket(t, connect(t, dsn))
	return &rawClient{t: t, conn: conn, Frontend: pgproto3.NewFrontend(conn, conn)}
}

func (c *rawClient) send(messages ...pgproto3.FrontendMessage) {
	for _, m := range messages {
		c.Send(m)
	}
	_ = c.Flush() // answer shows that the session has ended
}

// answer describes the messages up to ReadyForQuery, or to the end of the session.
func (c *rawClient) answer() (got []string, ended bool) {
	_ = c.conn.SetReadDeadline(time.Now().Add(time.Minute))
	for {
		m, err := c.Receive()
		if timeout, ok := err.(net.Error); ok && timeout.Timeout() {
			c.t.Fatalf("no answer after %q", got)
		} else if err != nil {
			return got, true
		}
		switch m := m.(type) {
		case *pgproto3.ParameterStatus, *pgproto3.NoticeResponse:
		case *pgproto3.ReadyForQuery:
			return append(got, "Z "+string(m.TxStatus)), false
		case *pgproto3.CommandComplete:
			got = append(got, "C "+string(m.CommandTag))
		case *pgproto3.DataRow:
			got = append(got, fmt.Sprintf("D %s", m.Values))
		case *pgproto3.ErrorResponse:
			if m.Severity == "FATAL" {
				c.detail = m.Detail
				return append(got, "FATAL "+m.Code+" "+m.Message), true
			}
			got = append(got, "E "+m.Code)
		default:
			encoded, _ := m.Encode(nil)
			got = append(got, string(encoded[:1]))
		}
	}
}
