package results

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

var (
	firstSeed = flag.Uint64("results.seed", 1, "the seed of the first conversation")
	seeds     = flag.Uint64("results.seeds", 30, "how many conversations there are")
)

const testTag entry.Tag = 7

var testKey = []byte("the key of the client")

// schema announces transactions as the fence does. Its triggers do something for rows with certain values.
const schema = `CREATE UNLOGGED TABLE t (n int, note text);
CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
	RAISE INFO '%', 'region:' || pg_current_xact_id() USING ERRCODE = '` + sqlnotice.Announcement + `'; RETURN NULL; END$$;
CREATE TRIGGER announce BEFORE INSERT OR UPDATE OR DELETE ON t EXECUTE FUNCTION announce();
CREATE FUNCTION react() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
	CASE NEW.note WHEN TG_NAME || ' notice' THEN RAISE NOTICE 'noticed'; WHEN TG_NAME || ' error' THEN RAISE 'refused';
		WHEN TG_NAME || ' notify' THEN PERFORM pg_notify(current_schema(), ''); WHEN TG_NAME || ' wait' THEN PERFORM pg_advisory_xact_lock(1); ELSE END CASE;
	RETURN NULL; END$$;
CREATE TRIGGER prompt AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION react();
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION react();
CREATE FUNCTION take(n int) RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (n) RETURNING n';
CREATE PROCEDURE twice() LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (1); COMMIT; INSERT INTO t VALUES (2); END'`

func TestConn(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	for _, name := range []string{"watched", "plain"} {
		postgrestest.Exec(t, admin, "CREATE SCHEMA "+name, "SET search_path = "+name, schema)
	}
	t.Run("conversations", func(t *testing.T) { testConversations(t, server) })
	t.Run("after other requests", func(t *testing.T) { testAfterOthers(t, server) })
	t.Run("before the commit", func(t *testing.T) { testBeforeCommit(t, server, admin) })
}

// Capture waits for an answer that is on its way. A session that nobody reads holds it up only once in a while.
func TestPatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, server := net.Pipe()
		defer server.Close()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		board := &Board{}
		c := &client{t: t, conn: watch(board, near, testTag, testKey, indifferent())}
		c.send(1<<20, &pgproto3.Query{String: "DELETE FROM t"})
		began := time.Now()
		for range 3 {
			if board.Take(testTag, 5) != nil || time.Since(began) != answerWithin {
				t.Fatalf("capture has waited %v for a session that nobody reads", time.Since(began))
			}
		}
		go func() { _, _ = io.Copy(io.Discard, c.conn) }()
		synctest.Wait()
		tag := pgwire.Frame(pgwire.CommandComplete, []byte("DELETE 1\x00"))
		time.AfterFunc(answerWithin/2, func() {
			_, _ = server.Write(slices.Concat(pgwire.Frame(pgwire.ParseComplete, nil), pgwire.Frame(pgwire.BindComplete, nil), pgwire.Frame(pgwire.NoData, nil),
				pgwire.Frame(pgwire.NoticeResponse, []byte("C"+sqlnotice.Announcement+"\x00Mregion:5\x00\x00")), tag))
		})
		if got := Open(board.Take(testTag, 5), testKey, testTag, 5); !bytes.Equal(got, tag) {
			t.Errorf("capture gets %q from a session that is being read", got)
		}
	})
}

// client speaks the protocol itself.
type client struct {
	t    *testing.T
	conn net.Conn
	xids []uint64 // that the server has announced
}

func newClient(t *testing.T, server *postgres.Server, schema string) *client {
	conn := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, conn, "SET search_path = "+schema, "LISTEN "+schema, "TRUNCATE t")
	return &client{t: t, conn: postgrestest.Socket(t, conn)}
}

// send writes in pieces of at most limit bytes.
func (c *client) send(limit int, messages ...pgproto3.FrontendMessage) {
	var b []byte
	for _, m := range messages {
		b, _ = m.Encode(b)
	}
	for piece := range slices.Chunk(b, max(limit, len(b)/50)) {
		if _, err := c.conn.Write(piece); err != nil {
			c.t.Fatal(err)
		}
	}
}

// answer reads up to the next ReadyForQuery. It describes the messages without what differs between two sessions,
// and returns those that belong into the log.
func (c *client) answer() (described []string, result []byte) {
	_ = c.conn.SetReadDeadline(time.Now().Add(time.Minute))
	for {
		kind, body, err := pgwire.ReadMessage(c.conn, 1<<20)
		if err != nil {
			c.t.Fatalf("%v, after %q", err, described)
		}
		text := string(body)
		switch kind {
		case pgwire.ReadyForQuery:
			return append(described, "Z"+text), result
		case pgwire.NoticeResponse, pgwire.ErrorResponse:
			if string(pgwire.Field(body, 'C')) == sqlnotice.Announcement {
				c.xids = append(c.xids, tracker.XidOf(string(pgwire.Field(body, 'M'))))
				continue
			}
			text = fmt.Sprintf("%s %s at %s", pgwire.Field(body, 'C'), pgwire.Field(body, 'M'), pgwire.Field(body, 'P'))
		case pgwire.Notification:
			text = ""
		case pgwire.RowDescription:
			var d pgproto3.RowDescription
			_ = d.Decode(body)
			for i := range d.Fields {
				d.Fields[i].TableOID = 0
			}
			text = fmt.Sprint(d)
		}
		if kind != pgwire.NoticeResponse && kind != pgwire.Notification && kind != pgwire.ParameterStatus {
			result = append(result, pgwire.Frame(kind, body)...)
		}
		described = append(described, fmt.Sprintf("%c%.100s (%d)", kind, text, len(text)))
	}
}

// choppy returns what the server sends in small pieces.
type choppy struct {
	net.Conn
	limit int
}

func (c choppy) Read(p []byte) (int, error) { return c.Conn.Read(p[:min(len(p), c.limit)]) }

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// smallWrites must have their answers in the log if they run alone.
var smallWrites = []string{
	"INSERT INTO t VALUES (1)", "insert into t values (2), (3) returning *;", "/* a /* b */ */ -- c\nUPDATE t SET n = 4 WHERE n = 1",
	"DELETE FROM t WHERE n = -1 RETURNING n", "WITH w AS (INSERT INTO t VALUES (5) RETURNING n) SELECT n FROM w", "INSERT INTO t VALUES (6, 'a;$1') RETURNING note; -- end",
	"INSERT INTO t VALUES (7, 'prompt notice') RETURNING n", "INSERT INTO t VALUES (7, 'late notice') RETURNING n", "INSERT INTO t VALUES (7, 'late notify')",
	"INSERT INTO t VALUES (8) RETURNING set_config('application_name', (SELECT count(*) FROM t)::text, false), current_query()",
}

var otherStatements = []string{
	"INSERT INTO t VALUES (9, 'prompt error') RETURNING n", "INSERT INTO t VALUES (9, 'late error') RETURNING n", "INSERT INTO t VALUES (9, 'late error')",
	"INSERT INTO t VALUES (1/0)", "INSERT INTO none VALUES (1)", "INSERT INTO", "INSERT INTO t VALUES ($1)", "INSERT INTO t VALUES (1); SELECT 2", `INSERT INTO t VALUES (1, '\'); SELECT ('')`,
	"INSERT INTO t VALUES (1) RETURNING repeat('x', 30000)", "INSERT INTO t VALUES (1, 'late notice') RETURNING repeat('x', 9000)",
	"SELECT take(n), repeat('x', 5000), 1 / (4 - n) FROM generate_series(1, 4) n", "INSERT INTO t SELECT generate_series(10, 900) RETURNING n", "INSERT INTO t VALUES (1, '" + strings.Repeat("y", 70000) + "')",
	"SELECT take(3)", "SELECT take(4)", "SELECT take(n) / (2 - n) FROM generate_series(1, 3) n", "SELECT 1", "", "CALL twice()", "COPY (VALUES (1)) TO STDOUT",
	"BEGIN", "COMMIT", "ROLLBACK", "ROLLBACK", "SELECT count(*), sum(n) FROM t",
}

// generate returns one request, and reports whether it is a small write.
func generate(r *rand.Rand) (request []pgproto3.FrontendMessage, small bool) {
	small = r.IntN(2) == 0
	statement := func() string {
		if small {
			return pick(r, smallWrites...)
		}
		return pick(r, pick(r, smallWrites, otherStatements, otherStatements)...)
	}
	switch r.IntN(8) {
	case 0, 1, 2:
		return []pgproto3.FrontendMessage{&pgproto3.Query{String: statement()}}, small
	case 3: // it uses what the last request has left
		return []pgproto3.FrontendMessage{pick[pgproto3.FrontendMessage](r, &pgproto3.Bind{}, &pgproto3.Describe{ObjectType: 'S'}, &pgproto3.Close{ObjectType: 'P'}), &pgproto3.Sync{}}, false
	}
	for range pick(r, 1, 1, 1, 2) {
		name := pick(r, "", "a")
		request = append(request, &pgproto3.Close{ObjectType: 'S', Name: "a"}, &pgproto3.Parse{Name: name, Query: statement()}, &pgproto3.Bind{PreparedStatement: name},
			pick(r, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Describe{ObjectType: 'S', Name: name}), &pgproto3.Execute{MaxRows: pick[uint32](r, 0, 0, 1)})
		if r.IntN(5) == 0 {
			request = append(request, &pgproto3.Flush{})
		}
	}
	return append(request, &pgproto3.Sync{}), small
}

// Generated conversations go to a server through a Conn, and without one. Both clients must get the same messages.
// What the Board gives out for a transaction must be the whole answer to the request that has made it.
func testConversations(t *testing.T, server *postgres.Server) {
	taken := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		r, board := rand.New(rand.NewPCG(seed, 0)), &Board{}
		watched, plain := newClient(t, server, "watched"), newClient(t, server, "plain")
		watched.conn = watch(board, choppy{watched.conn, pick(r, 7, 100, 1<<20, 1<<20)}, testTag, testKey, indifferent())
		history, idle := []string{fmt.Sprintf("replay: -results.seed=%d -results.seeds=1", seed)}, true
		results := map[uint64][]byte{} // of the requests that were one transaction
		failf := func(format string, args ...any) {
			t.Helper()
			t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(history, "\n"))
		}
		for range 60 {
			var messages []pgproto3.FrontendMessage
			requests, mustHave := pick(r, 1, 1, 1, 1, 3), idle
			for range requests {
				request, small := generate(r)
				messages, mustHave = append(messages, request...), mustHave && small && requests == 1
			}
			for _, m := range messages {
				history = append(history, fmt.Sprintf("  %.150s", fmt.Sprintf("%T%+[1]v", m)))
			}
			limit := pick(r, 1, 9, 1<<20, 1<<20)
			watched.send(limit, messages...)
			plain.send(limit, messages...)
			for range requests {
				known := len(watched.xids)
				got, result := watched.answer()
				if want, _ := plain.answer(); !slices.Equal(got, want) {
					failf("the client gets %q, and a plain one %q", got, want)
				}
				idle = got[len(got)-1] == "ZI"
				if xids := slices.Compact(slices.Clone(watched.xids[known:])); len(xids) == 1 && idle {
					results[xids[0]] = result
				}
			}
			has := false
			for _, xid := range watched.xids {
				sealed := board.Take(testTag, xid)
				if sealed == nil {
					continue
				}
				if opened := Open(sealed, testKey, testTag, xid); !bytes.Equal(opened, results[xid]) {
					failf("transaction %d has the answer %q, and its client got %q", xid, opened, results[xid])
				}
				has = has || xid == watched.xids[len(watched.xids)-1]
				taken[fmt.Sprintf("%T", messages[0])]++
				if q, is := messages[0].(*pgproto3.Query); is && requests == 1 && strings.HasPrefix(q.String, "SELECT take") {
					taken["SELECT"]++
				}
			}
			if mustHave && !has {
				failf("a small write has no answer for the log")
			}
		}
		watched.conn.Close()
		plain.conn.Close()
		if len(board.sessions) > 0 {
			t.Error("the board keeps a session that has ended")
		}
	}
	t.Log(taken)
	if *seeds >= 30 && (taken["*pgproto3.Query"] == 0 || taken["*pgproto3.Close"] == 0 || taken["SELECT"] == 0) {
		t.Error("a kind of request has never had its answer taken")
	}
}

// indifferent stands for a database whose routines cannot tell the protocols apart.
func indifferent() *atomic.Bool {
	is := &atomic.Bool{}
	is.Store(true)
	return is
}

// A commit waits for a lock. Its answer is there for the log, and the client has only the announcement.
func testBeforeCommit(t *testing.T, server *postgres.Server, admin *pgx.Conn) {
	const insert = "INSERT INTO t VALUES (1, 'late wait') RETURNING n"
	board, c, routines := &Board{}, newClient(t, server, "watched"), indifferent()
	c.conn = watch(board, c.conn, testTag, testKey, routines)
	defer c.conn.Close()
	for _, request := range [][]pgproto3.FrontendMessage{
		{&pgproto3.Query{String: insert}},
		{&pgproto3.Parse{Query: insert}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{}},
	} {
		postgrestest.Exec(t, admin, "SELECT pg_advisory_lock(1)")
		c.send(1<<20, request...)
		kind, body, err := pgwire.ReadMessage(c.conn, 1<<20)
		if err != nil || kind != pgwire.NoticeResponse {
			t.Fatalf("the first message has type %c: %v", kind, err)
		}
		xid := tracker.XidOf(string(pgwire.Field(body, 'M')))
		var sealed []byte
		for deadline := time.Now().Add(time.Minute); sealed == nil && time.Now().Before(deadline); sealed = board.Take(testTag, xid) {
			_ = c.conn.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
			if n, _ := c.conn.Read(make([]byte, 100)); n > 0 {
				t.Fatal("the client gets an answer before the commit")
			}
		}
		postgrestest.Exec(t, admin, "SELECT pg_advisory_unlock(1)")
		if _, result := c.answer(); !bytes.Equal(Open(sealed, testKey, testTag, xid), result) {
			t.Errorf("the log has %q, and the client got %q", Open(sealed, testKey, testTag, xid), result)
		}
		if bytes.Contains(sealed, []byte("INSERT")) || Open(sealed, []byte("another key"), testTag, xid) != nil ||
			Open(sealed, testKey, testTag+1, xid) != nil || Open(sealed, testKey, testTag, xid+1) != nil {
			t.Error("the answer can be read without the key, or for another session or transaction")
		}
	}
	routines.Store(false)
	c.send(1<<20, &pgproto3.Query{String: "INSERT INTO t VALUES (1)"})
	if c.answer(); board.Take(testTag, c.xids[len(c.xids)-1]) != nil {
		t.Error("a query was not sent as it is")
	}
	routines.Store(true)
	c.send(1<<20, &pgproto3.Query{String: "INSERT INTO t VALUES (1) RETURNING now() = Statement_Timestamp()"})
	if _, result := c.answer(); !bytes.Contains(result, []byte("\x00\x01\x00\x00\x00\x01t")) {
		t.Errorf("the time of a query is not that of its transaction: %q", result)
	}
	c.send(1<<20, &pgproto3.Query{String: "CREATE RULE tell AS ON DELETE TO t DO ALSO SELECT 'by the rule'"})
	c.answer()
	c.send(1<<20, &pgproto3.Query{String: "DELETE FROM t WHERE n = 1"})
	if _, result := c.answer(); !bytes.Contains(result, []byte("by the rule")) {
		t.Errorf("the rows of a rule that the session has just created are missing: %q", result)
	}
}
