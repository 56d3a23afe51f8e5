package gateway

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// The server's announcements of transaction ids stay with the gateway, however the bytes
// arrive. The client gets all else.
func TestAnnouncements(t *testing.T) {
	encode := func(all ...pgproto3.BackendMessage) (b []byte) {
		for _, m := range all {
			var err error
			if b, err = m.Encode(b); err != nil {
				t.Fatal(err)
			}
		}
		return b
	}
	tell := func(id string) pgproto3.BackendMessage {
		return &pgproto3.NoticeResponse{Severity: "INFO", Code: sqlnotice.Announcement, Message: id, Where: "PL/pgSQL function quorate.announce() line 4 at RAISE"}
	}
	quoting := &pgproto3.NoticeResponse{Severity: "INFO", Code: sqlnotice.Announcement, Message: "q", Where: strings.Repeat("SQL statement \"…\"\n", 500)}
	row := &pgproto3.DataRow{Values: [][]byte{[]byte(strings.Repeat("x", 3000))}}
	done := func(tag string) pgproto3.BackendMessage { return &pgproto3.CommandComplete{CommandTag: []byte(tag)} }
	ready := func(state byte) pgproto3.BackendMessage { return &pgproto3.ReadyForQuery{TxStatus: state} }
	other, long := &pgproto3.NoticeResponse{Code: "00000", Message: sqlnotice.Announcement}, &pgproto3.NoticeResponse{Code: "01000", Message: strings.Repeat(sqlnotice.Announcement, 1000)}
	for _, tc := range []struct {
		name   string
		server []pgproto3.BackendMessage
		id     string
	}{
		{name: "a statement commits", server: []pgproto3.BackendMessage{tell("a")}, id: "a"},
		{name: "a function writes", server: []pgproto3.BackendMessage{row, quoting, row, quoting}, id: "q"},
		{name: "it has committed", server: []pgproto3.BackendMessage{row, tell("a"), row, done("INSERT 0 1"), ready('I')}},
		{name: "in a transaction", server: []pgproto3.BackendMessage{other, tell("a"), long, done("INSERT 0 1"), ready('T')}, id: "a"},
		{name: "the next transaction", server: []pgproto3.BackendMessage{tell("a"), done("INSERT 0 1"), ready('T'), done("COMMIT"), ready('T')}},
		{name: "the next transaction writes", server: []pgproto3.BackendMessage{tell("a"), done("COMMIT"), tell("b"), row}, id: "b"},
		{name: "rolled back", server: []pgproto3.BackendMessage{tell("a"), done("ROLLBACK"), ready('I'), &pgproto3.ParseComplete{}}},
		{name: "rolled back to a savepoint", server: []pgproto3.BackendMessage{tell("a"), ready('T'), done("ROLLBACK"), ready('T')}, id: "a"},
	} {
		all := encode(tc.server...)
		want := string(all)
		for _, m := range tc.server {
			if n, ok := m.(*pgproto3.NoticeResponse); ok && n.Code == sqlnotice.Announcement {
				want = strings.Replace(want, string(encode(m)), "", 1)
			}
		}
		for how, r := range map[string]io.Reader{"at once": strings.NewReader(string(all)), "byte by byte": iotest.OneByteReader(strings.NewReader(string(all))), "in halves": iotest.HalfReader(strings.NewReader(string(all)))} {
			traffic := asked(tracker.Options{}, 10)
			got := passedOn(t, traffic, r)
			if got != want {
				t.Errorf("%s, %s: the client gets %d bytes, want %d", tc.name, how, len(got), len(want))
			}
			if id := traffic.InDoubt(); id != tc.id {
				t.Errorf("%s, %s: transaction %q is in doubt, want %q", tc.name, how, id, tc.id)
			}
		}
	}
}

// A session that the server ends while it waits in a COMMIT gets a warning and no error.
func TestStruckDown(t *testing.T) {
	warning := &pgproto3.NoticeResponse{Severity: "WARNING", Code: "57P01", Message: "canceling the wait for synchronous replication and terminating connection due to administrator command"}
	for _, tc := range []struct {
		name   string
		server []pgproto3.BackendMessage
		want   string
	}{
		{"while it waits", []pgproto3.BackendMessage{warning}, refusal.CodeAdminShutdown},
		{"a function has warned like that", []pgproto3.BackendMessage{warning, &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}, &pgproto3.ReadyForQuery{TxStatus: 'I'}}, refusal.CodeConnectionFailure},
	} {
		client, us := net.Pipe()
		s := &session{ctx: t.Context(), client: us, backend: &routing.Backend{Region: "r1"}, track: asked(tracker.Options{}, 1)}
		s.changed = sync.NewCond(&s.mu)
		for _, m := range tc.server {
			b, err := m.Encode(nil)
			if err != nil {
				t.Fatal(err)
			}
			if _, _, e := s.track.Received(b); e != tracker.More {
				t.Fatal(e)
			}
		}
		go s.farewell(false)
		m, err := pgproto3.NewFrontend(client, nil).Receive()
		if e, ok := m.(*pgproto3.ErrorResponse); !ok || e.Code != tc.want || e.Hint == "" {
			t.Errorf("%s: %+v, %v, want %s", tc.name, m, err, tc.want)
		}
	}
}

// asked returns the tracker of a session whose client has sent some queries.
func asked(o tracker.Options, queries int) *tracker.Tracker {
	track := tracker.New(o)
	for range queries {
		track.Sent(pgwire.Frame('Q', []byte("SELECT\x00")))
	}
	return track
}

// passedOn returns what the client gets of what the server sends.
func passedOn(t *testing.T, traffic *tracker.Tracker, r io.Reader) string {
	t.Helper()
	var in readbuffer.Buffer
	defer in.Release()
	var got strings.Builder
	for {
		b, err := in.Read(r)
		pass, rest, wrong := traffic.Received(b)
		if wrong != tracker.More {
			t.Fatal(wrong)
		}
		in.Keep(rest)
		got.Write(pass)
		if err != nil {
			return got.String()
		}
	}
}
