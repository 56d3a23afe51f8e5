package gateway

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/tracker"
	"quorate/test/eventually"
)

// longPipeline returns one that begins behind a lock and is far above the gateway's bound, and the number of its ReadyForQuery.
// Its answers fit into the buffers of a socket, so that a client can write all of it before it reads.
func longPipeline(r *rand.Rand, valueBytes int) (messages []pgproto3.FrontendMessage, readies int) {
	add := func(m ...pgproto3.FrontendMessage) { messages = append(messages, m...) }
	sync := func() { add(&pgproto3.Sync{}); readies++ }
	add(&pgproto3.Parse{Name: "gate", Query: "SELECT FROM pg_advisory_xact_lock_shared(1)"}, &pgproto3.Bind{PreparedStatement: "gate"}, &pgproto3.Execute{},
		&pgproto3.Parse{Name: "add", Query: "INSERT INTO piped SELECT length($1)"})
	rows := 2 * tracker.BacklogMax / (valueBytes + 256)
	value := [][]byte{[]byte(strings.Repeat("x", valueBytes))}
	for part := range 3 {
		for range rows >> part {
			add(&pgproto3.Bind{PreparedStatement: "add", Parameters: value}, &pgproto3.Execute{})
		}
		switch r.IntN(5) {
		case 0:
			sync()
		case 1: // the server skips the next part
			add(&pgproto3.Bind{PreparedStatement: "unknown"})
		case 2:
			add(&pgproto3.Flush{})
		default:
			sync()
			add(&pgproto3.Query{String: "COPY piped FROM STDIN -- " + strings.Repeat("x", r.IntN(2)*tracker.BacklogMax)},
				&pgproto3.CopyData{Data: []byte([]string{"1\n", "no number\n"}[r.IntN(2)])}, &pgproto3.CopyDone{})
			readies++
		}
	}
	sync()
	add(&pgproto3.Query{String: "WITH gone AS (DELETE FROM piped RETURNING n) SELECT count(*), sum(n) FROM gone"})
	return messages, readies + 1
}

func TestLongPipelines(t *testing.T) {
	t.Parallel()
	all := start(t)
	all.exec(t, "CREATE TABLE piped (n int)", "GRANT ALL ON piped TO client")
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	open := func(t *testing.T, dsn string) *rawClient {
		c := newRawClient(t, dsn)
		t.Cleanup(func() { c.conn.Close() })
		_ = c.conn.SetWriteDeadline(time.Now().Add(time.Minute))
		return c
	}
	answers := func(c *rawClient, readies int) (all []string) {
		for range readies {
			got, _ := c.answer()
			all = append(all, got...)
		}
		return all
	}

	// The gateway stops reading a pipeline behind a lock, and its client gets the answers of a plain server.
	t.Run("generated", func(t *testing.T) {
		for seed, valueBytes := range []int{1, 100_000, 1, 700_000, 3000, 20_000} {
			messages, readies := longPipeline(rand.New(rand.NewPCG(uint64(seed), 0)), valueBytes)
			plain := open(t, all.servers["r1"].DSN("app"))
			plain.send(messages...)
			want := answers(plain, readies)

			from := all.names[seed/2%2]
			client, sent := open(t, all.dsn(from, "client:secret", "")), make(chan struct{})
			postgrestest.Exec(t, admin, "SELECT pg_advisory_lock(1)")
			go func() { defer close(sent); client.send(messages...) }()
			eventually.True(t, time.Minute, "the gateway stops reading", func() bool {
				return slices.ContainsFunc(all.gateways[from].sessions.writing(), func(s *session) bool {
					s.mu.Lock()
					defer s.mu.Unlock()
					return s.track.Backlogged()
				})
			})
			postgrestest.Exec(t, admin, "SELECT pg_advisory_unlock(1)")
			<-sent
			if got := answers(client, readies); !slices.Equal(got, want) {
				t.Fatalf("seed %d: %d answers that end with %q, want %d that end with %q", seed, len(got), got[max(0, len(got)-4):], len(want), want[len(want)-4:])
			}
		}
	})

	// A header alone ends the session, behind the answer to an earlier request, where it does on a plain server.
	t.Run("lengths", func(t *testing.T) {
		for _, tc := range []struct {
			kind   byte
			length uint32
		}{{'Q', 1<<30 - 1}, {'B', 1 << 31}, {'d', 1 << 30}, {'P', 3}, {'E', 10_001}, {'C', 10_001}} {
			earlier, _ := (&pgproto3.Query{String: "SELECT 1"}).Encode(nil)
			request := binary.BigEndian.AppendUint32(append(earlier, tc.kind), tc.length)
			for dsn, end := range map[string]string{all.servers["r1"].DSN("app"): "[]",
				all.dsn("r1", "client:secret", ""): "[FATAL 08P01 invalid message length]", all.dsn("r2", "client:secret", ""): "[FATAL 08P01 invalid message length]"} {
				c := open(t, dsn)
				if _, err := c.conn.Write(request); err != nil {
					t.Fatal(err)
				}
				first, _ := c.answer()
				if got, ended := c.answer(); !slices.Contains(first, "Z I") || !ended || fmt.Sprint(got) != end {
					t.Errorf("%c of %d bytes to %s: %q, then %q", tc.kind, tc.length, dsn, first, got)
				}
			}
		}
	})
}
