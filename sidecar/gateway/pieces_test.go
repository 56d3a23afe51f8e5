package gateway

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/tracker"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// Beside shards, a request that reaches the gateway in pieces gets the answer of a short one, and waits for the same shards.
func TestRequestsInPiecesBesideShards(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	s := &crossingScene{regions: start(t), t: t}
	s.elect("r1")
	s.exec(t, "CREATE SCHEMA eu", "CREATE SCHEMA us", "CREATE TABLE t AS SELECT 'main' AS v", "CREATE TABLE eu.t AS SELECT 'eu' AS v",
		"CREATE TABLE us.t AS SELECT 'us' AS v", "CREATE TABLE eu.copied (v text)")
	s.place("eu", "eu", "r2")
	s.place("us", "us", "r1")
	for _, g := range s.gateways {
		g.FollowSchema(s.changes.Load)
		eventually.True(t, time.Minute, "the shards are known", func() bool { _, shards, _ := g.leaders.Regions(); return shards == 3 })
	}
	s.define()
	random := rand.New(rand.NewPCG(*firstSeed, 5))

	// check sends a request, whose answer must have a message.
	check := func(when string, client *rawClient, request []byte, cuts []int, want string, waits ...string) {
		t.Helper()
		got, waited := s.inPieces(client, request, cuts...)
		if !slices.Contains(got, want) || !slices.Contains(waits, waited) {
			t.Errorf("%s, %d bytes that begin with %c and are cut at %v get %q and wait for %q, want %q and one of %q",
				when, len(request), request[0], cuts, got, waited, want, waits)
		}
	}
	const small, large = readbuffer.SmallBytes, 2 * tracker.WholeMax
	for _, size := range []int{100, small - 1, small, small + 1, small + 20, small + 40, large - 64, large + small, 1 << 20} {
		for n, form := range []func(string, int) []byte{longQuery, longParse, longBind} {
			read, client := form("SELECT v FROM t", size), s.writer(choose(random, "r1", "r2"), "")
			cutFrom := func(least int) []int {
				cuts := []int{least + random.IntN(20), least + random.IntN(size-least), size - 1 - random.IntN(40)}
				slices.Sort(cuts)
				return cuts[random.IntN(4):]
			}
			check("as the first request", client, read, cutFrom(1), "D [eu]", stays)
			client.ask("SET search_path = us")
			check("after SET", client, read, cutFrom(1), "D [us]", "us")
			client.ask("SET search_path = public")
			check("with a lock", client, form("SELECT v FROM t FOR UPDATE", size), cutFrom(1), "E "+refusal.CodeNotSupported, "main")
			client.ask("BEGIN; SET LOCAL search_path = us")
			check("in a block", client, read, cutFrom(20), "D [us]", "us")
			client.ask("ROLLBACK")
			if size == small+1 {
				s.define(fmt.Sprintf("CREATE TABLE surveyed%d ()", n))
				check("after a schema change", client, read, cutFrom(1), "D [main]", "main")
				s.exec(t, fmt.Sprintf("CREATE TABLE unsurveyed%d ()", n))
				s.changes.Add(1)
				check("before the survey of a schema change", client, read, cutFrom(1), "D [main]", "main", waitsAll)
				s.define()
			}
			client.conn.Close()
		}
	}

	client := s.writer("r2", "")
	for _, request := range [][]byte{longQuery("SELECT v FROM t", 30), longParse("SELECT v FROM t", 70)} {
		for cut := 1; cut < len(request); cut++ {
			client.ask("SET search_path = us")
			check("after SET", client, request, []int{cut}, "D [us]", "us")
		}
	}

	// A question would take the snapshot before the isolation level is set, so the name stands for all its namesakes.
	for _, cut := range []int{1, 7, 11, 15, 30} {
		client.ask("BEGIN; SET LOCAL search_path = us")
		request := longQuery("/* a */ SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; TABLE t", 2*small)
		check("before SET TRANSACTION", client, request, []int{cut}, "D [us]", waitsAll)
		client.ask("ROLLBACK")
	}
	client.ask("BEGIN; SET LOCAL search_path = us")
	check("behind a long comment", client, longQuery("/*"+strings.Repeat(" a", large)+"*/ TABLE t", 3*large), nil, "D [us]", "main+us")
	client.ask("ROLLBACK")
	client.ask("BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL search_path = us")
	check("under REPEATABLE READ", client, longQuery("TABLE t", 2*small), nil, "D [us]", waitsAll)
	client.ask("ROLLBACK")

	client.ask("SET search_path = eu")
	rows := encoded(&pgproto3.CopyData{Data: []byte(strings.Repeat("row\n", small))}, &pgproto3.CopyDone{})
	request := append(longQuery("COPY copied FROM STDIN", 2*small), rows...)
	check("with COPY", client, request, []int{3, 2*small + 2, 3 * small}, fmt.Sprint("C COPY ", small), stays)

	reader := newRawClient(t, strings.Replace(s.readDSN("r2", "postgres:secret"), "verify-full", "disable", 1))
	defer reader.conn.Close()
	for _, form := range []func(string, int) []byte{longQuery, longParse, longBind} {
		reader.ask("SET quorate.read = linearizable")
		check("on the port for reading", reader, form("SELECT v FROM us.t", 2*small), []int{3, small}, "D [us]", waitsAll)
	}
}

// inPieces sends a request with a pause at each cut. It returns the answer, and the shards for which the request has waited.
func (s *crossingScene) inPieces(client *rawClient, request []byte, cuts ...int) (got []string, waited string) {
	s.t.Helper()
	s.mu.Lock()
	s.looks = nil
	s.mu.Unlock()
	_ = client.conn.SetWriteDeadline(time.Now().Add(time.Minute))
	from := 0
	for _, to := range append(slices.Clone(cuts), len(request)) {
		if from > 0 {
			time.Sleep(2 * time.Millisecond)
		}
		if _, err := client.conn.Write(request[from:to]); err != nil {
			s.t.Fatal(err)
		}
		from = to
	}
	got, _ = client.answer()
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.looks, "r2:") {
		return got, waitsAll
	}
	return got, strings.TrimPrefix(strings.Join(slices.Compact(s.looks), " "), "r2:")
}

func encoded(messages ...pgproto3.FrontendMessage) (b []byte) {
	for _, m := range messages {
		b, _ = m.Encode(b) // only a message of gigabytes fails
	}
	return b
}

// padded returns a request of so many bytes.
func padded(size int, request func(padding string) []byte) []byte {
	return request(strings.Repeat(" ", size-len(request(""))))
}

func longQuery(sql string, size int) []byte {
	return padded(size, func(padding string) []byte { return encoded(&pgproto3.Query{String: sql + padding}) })
}

func longParse(sql string, size int) []byte {
	return padded(size, func(padding string) []byte {
		return encoded(&pgproto3.Parse{Query: sql + padding}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{})
	})
}

func longBind(sql string, size int) []byte {
	const text = 25
	return padded(size, func(padding string) []byte {
		bind := &pgproto3.Bind{Parameters: [][]byte{[]byte(padding)}}
		return encoded(&pgproto3.Parse{Query: sql, ParameterOIDs: []uint32{text}}, bind, &pgproto3.Execute{}, &pgproto3.Sync{})
	})
}
