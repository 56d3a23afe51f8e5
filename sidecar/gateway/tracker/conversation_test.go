package tracker

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/prepared"
	"quorate/sidecar/postgres/pgwire"
)

var (
	firstSeed = flag.Uint64("tracker.seed", 1, "the seed of the first conversation")
	seeds     = flag.Uint64("tracker.seeds", 40, "how many conversations there are")
)

const (
	stepsEach    = 60
	answerWithin = time.Minute
)

var statements = []string{
	"SELECT 1", "SELECT generate_series(1, 3)", "SELECT repeat('x', 40000)", "", "SELECT 1/0", "SELEC", "SELECT 1/(2 - n) FROM generate_series(1, 3) n",
	"BEGIN", "START TRANSACTION", "COMMIT", "END", "COMMIT AND CHAIN", "ROLLBACK", "ROLLBACK", "ROLLBACK AND CHAIN", "SAVEPOINT s", "ROLLBACK TO s", "RELEASE s",
	"INSERT INTO t VALUES (1)", "INSERT INTO deferred VALUES (1), (1)", "CALL commits()", "DO $$BEGIN RAISE NOTICE 'n'; END$$", "NOTIFY news", "LISTEN news",
	"SET application_name = 'a'", "DEALLOCATE ALL", "COPY (VALUES (1), (2)) TO STDOUT", "SELECT pg_sleep(0.002)",
	"COPY t FROM STDIN", "COPY refusing FROM STDIN",
}

// Generated conversations go to a real server. After each step the tracker must know what the server
// knows: whether it owes an answer, the state of its transaction, and its unnamed statement.
func TestConversations(t *testing.T) {
	server := postgrestest.Start(t, nil)
	observer := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, observer, "CREATE UNLOGGED TABLE t (n int)", "CREATE UNLOGGED TABLE deferred (n int UNIQUE INITIALLY DEFERRED)", "CREATE UNLOGGED TABLE refusing (n int)",
		"CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'refused'; END$$", "CREATE TRIGGER refuse BEFORE INSERT ON refusing EXECUTE FUNCTION refuse()",
		"CREATE PROCEDURE commits() LANGUAGE plpgsql AS $$BEGIN INSERT INTO t VALUES (2); COMMIT; END$$")
	compared := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+*seeds && !t.Failed(); seed++ {
		c := &conversation{t: t, random: rand.New(rand.NewPCG(seed, 0)), track: New(Options{}), observer: observer, compared: compared}
		c.log = []string{fmt.Sprintf("replay: -tracker.seed=%d -tracker.seeds=1", seed)}
		c.run(server.DSN("postgres"))
	}
	t.Log(compared)
	for _, view := range []string{"idle", "idle in transaction", "idle in transaction (aborted)", "unsynced", "copying", "unnamed", "no unnamed"} {
		if *seeds > 10 && compared[view] == 0 {
			t.Errorf("no conversation came to %q", view)
		}
	}
}

type conversation struct {
	t        *testing.T
	random   *rand.Rand
	track    *Tracker
	observer *pgx.Conn
	compared map[string]int
	log      []string

	session *pgconn.PgConn // for its keys: the messages go over conn
	conn    net.Conn
	rest    []byte // what the tracker has not taken yet
	got     []byte // what the client got
	sent    []byte // what the server sent
}

func (c *conversation) failf(format string, args ...any) {
	c.t.Helper()
	c.t.Fatalf("%s\n%s\n%+v", fmt.Sprintf(format, args...), strings.Join(c.log, "\n"), c.track.requests)
}

func (c *conversation) run(dsn string) {
	conn, err := pgx.Connect(c.t.Context(), dsn)
	if err != nil {
		c.t.Fatal(err)
	}
	c.session, c.conn = conn.PgConn(), postgrestest.Socket(c.t, conn)
	defer c.conn.Close()
	for range stepsEach {
		c.send(c.generate())
		if c.random.IntN(15) == 0 {
			c.cancel()
		}
		c.receive()
		c.compare()
	}
	if !slices.Equal(c.got, c.sent[:len(c.sent)-len(c.rest)]) {
		c.failf("the client got other bytes than the server sent")
	}
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// generate returns what the client sends without waiting. While the server reads a COPY, or may, only its
// messages are allowed: any other ends the session.
func (c *conversation) generate() (step []pgproto3.Message) {
	r := c.random
	endCopy := func() {
		for range r.IntN(3) {
			step = append(step, pick[pgproto3.Message](r, &pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyData{Data: []byte("x\n")}, &pgproto3.Sync{}, &pgproto3.Flush{}))
		}
		step = append(step, pick[pgproto3.Message](r, &pgproto3.CopyDone{}, &pgproto3.CopyFail{}), &pgproto3.Sync{})
	}
	if c.track.requests.copying {
		endCopy()
		return step
	}
	plain := func() string { return pick(r, statements[:len(statements)-2]...) }
	name := func() string { return pick(r, "", "", "a") }
	for range 1 + r.IntN(4) {
		switch sql := pick(r, statements...); {
		case strings.HasSuffix(sql, "STDIN"):
			step = append(step, pick(r, []pgproto3.Message{&pgproto3.Sync{}, &pgproto3.Query{String: sql}},
				[]pgproto3.Message{&pgproto3.Sync{}, &pgproto3.Parse{Name: "copy", Query: sql}, &pgproto3.Bind{PreparedStatement: "copy", DestinationPortal: "copy"}, &pgproto3.Execute{Portal: "copy"}, &pgproto3.Sync{}})...)
			step = slices.Insert(step, 0, pgproto3.Message(&pgproto3.Close{ObjectType: 'S', Name: "copy"}))
			if r.IntN(2) == 0 {
				return step // and waits for the server to ask for the rows
			}
			endCopy()
		case r.IntN(3) == 0:
			step = append(step, &pgproto3.Query{String: pick(r, sql, sql, sql+";"+plain()+";"+plain())})
		case r.IntN(2) == 0:
			n := name()
			step = append(step, &pgproto3.Parse{Name: n, Query: sql}, &pgproto3.Bind{PreparedStatement: n}, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{MaxRows: uint32(r.IntN(3))})
			// A portal is only run again at once: PostgreSQL 15 can crash on one whose transaction has failed since.
			step = append(step, pick[pgproto3.Message](r, &pgproto3.Sync{}, &pgproto3.Sync{}, &pgproto3.Flush{}, &pgproto3.Execute{}))
		default:
			const backendPID, none = 2026, 1
			step = append(step, pick[pgproto3.Message](r, &pgproto3.Parse{Name: name(), Query: sql}, &pgproto3.Bind{PreparedStatement: name()}, &pgproto3.Execute{Portal: "none"},
				&pgproto3.Describe{ObjectType: 'S', Name: name()}, &pgproto3.Close{ObjectType: pick[byte](r, 'S', 'P'), Name: name()}, &pgproto3.Sync{}, &pgproto3.Sync{},
				&pgproto3.FunctionCall{Function: pick[uint32](r, backendPID, none)}, &pgproto3.CopyDone{}))
		}
	}
	return append(step, &pgproto3.Flush{})
}

// pieces cuts bytes at random.
func (c *conversation) pieces(b []byte, each func([]byte)) {
	for limit := pick(c.random, 1, 7, 1<<20); len(b) > 0; {
		n := min(len(b), 1+c.random.IntN(max(limit, len(b)/200)))
		each(b[:n])
		b = b[n:]
	}
}

func (c *conversation) send(step []pgproto3.Message) {
	for _, m := range step {
		c.log = append(c.log, fmt.Sprintf("  %T%+[1]v", m))
	}
	b := encode(c.t, step...)
	c.pieces(b, func(piece []byte) { c.track.Sent(piece) })
	if _, err := c.conn.Write(b); err != nil {
		c.failf("%v", err)
	}
}

// cancel returns when the server has been signalled. It has acted on that before it answers anything that is
// sent later.
func (c *conversation) cancel() {
	c.log = append(c.log, "  cancel")
	c.track.CancelSent()
	if err := c.session.CancelRequest(c.t.Context()); err != nil {
		c.failf("%v", err)
	}
	c.track.CancelArrived()
}

// receive reads as long as the tracker says that the server owes something. If it is wrong, that never comes.
func (c *conversation) receive() {
	q, b := &c.track.requests, make([]byte, 8<<10)
	for (q.head().kind != 0 && !q.copying || !c.track.down.between()) && !q.unmatched {
		_ = c.conn.SetReadDeadline(time.Now().Add(answerWithin))
		n, err := c.conn.Read(b)
		if err != nil {
			c.failf("the tracker waits for an answer: %v, after %q", err, c.sent[max(0, len(c.sent)-300):])
		}
		c.sent = append(c.sent, b[:n]...)
		c.pieces(b[:n], func(piece []byte) {
			pass, rest, e := c.track.Received(slices.Concat(c.rest, piece))
			if e != More {
				c.failf("event %d", e)
			}
			c.got, c.rest = append(c.got, pass...), rest
		})
	}
	if q.unmatched {
		c.failf("the tracker is lost")
	}
}

func (c *conversation) compare() {
	q := &c.track.requests
	switch {
	case q.maybeSynced > 0 && !q.copying: // the protocol leaves open whether more comes: a query finds out
		c.send([]pgproto3.Message{&pgproto3.Sync{}, &pgproto3.Query{}})
		c.receive()
		c.compare()
	case q.copying:
		c.compared["copying"]++
	case c.track.Due():
		c.compared["unsynced"]++
		if c.random.IntN(2) == 0 { // or it goes on without
			c.send([]pgproto3.Message{&pgproto3.Sync{}})
			c.receive()
			c.compare()
		}
	default:
		c.probe()
	}
}

// probe asks the server behind the tracker's back, as the gateway does. An answer that the tracker did not
// expect comes first then.
func (c *conversation) probe() {
	var wrote bool
	if err := c.observer.QueryRow(context.Background(), "SELECT backend_xid IS NOT NULL FROM pg_stat_activity WHERE pid = $1", c.session.PID()).Scan(&wrote); err != nil {
		c.failf("%v", err)
	}
	if wrote && c.track.Idle() {
		c.failf("the session is idle in a transaction that has written")
	}
	question := []pgproto3.Message{&pgproto3.Close{ObjectType: 'S', Name: "probe"}, &pgproto3.Sync{}}
	if got := c.ask(question...); got != "3Z"+string(c.track.Status()) {
		c.failf("the server answers %q, and the tracker's status is %c", got, c.track.Status())
	}
	c.compared[map[byte]string{'I': "idle", 'T': "idle in transaction", 'E': "idle in transaction (aborted)"}[c.track.Status()]]++
	if c.track.Status() != Idle {
		return
	}
	if !c.track.Idle() && !c.track.needsItsServer() {
		c.failf("the server is idle, and the tracker is not")
	}
	exists := !strings.Contains(c.ask(&pgproto3.Describe{ObjectType: 'S'}, &pgproto3.Sync{}), "E26000")
	if exists != (c.track.table.Confirmed(prepared.Target{}) != nil) {
		c.failf("the server has an unnamed statement: %v", exists)
	}
	c.compared[map[bool]string{true: "unnamed", false: "no unnamed"}[exists]]++
}

// ask returns the types of the answers up to ReadyForQuery, with its status and the codes of errors.
func (c *conversation) ask(question ...pgproto3.Message) (answers string) {
	if _, err := c.conn.Write(encode(c.t, question...)); err != nil {
		c.failf("%v", err)
	}
	for {
		head := make([]byte, headerBytes)
		_, err := io.ReadFull(c.conn, head)
		body := make([]byte, max(0, int(head[3])<<8+int(head[4])-4))
		if _, more := io.ReadFull(c.conn, body); err != nil || more != nil {
			c.failf("%v, %v", err, more)
		}
		switch head[0] {
		case notification, parameterStatus: // they come at any time
		case readyForQuery:
			return answers + "Z" + string(body)
		case errorResponse:
			answers += "E" + string(pgwire.Field(body, 'C'))
		default:
			answers += string(head[0])
		}
	}
}
