package tracker

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqlnotice"
)

// A session is idle only when it depends on nothing that its server alone knows. In the
// conversations C: is the client and S: the server.
func TestIdle(t *testing.T) {
	client := map[string]pgproto3.FrontendMessage{
		"query": &pgproto3.Query{String: "SELECT 1"}, "sync": &pgproto3.Sync{}, "parse": &pgproto3.Parse{Query: "SELECT 1"}, "parse named": &pgproto3.Parse{Name: "s", Query: "SELECT 1"},
		"bind": &pgproto3.Bind{}, "execute": &pgproto3.Execute{}, "describe": &pgproto3.Describe{ObjectType: 'S'}, "flush": &pgproto3.Flush{},
		"data": &pgproto3.CopyData{Data: []byte("1\n")}, "done": &pgproto3.CopyDone{}, "fail": &pgproto3.CopyFail{}, "terminate": &pgproto3.Terminate{},
	}
	server := map[string]pgproto3.BackendMessage{
		"ready": &pgproto3.ReadyForQuery{TxStatus: 'I'}, "ready in transaction": &pgproto3.ReadyForQuery{TxStatus: 'T'}, "ready failed": &pgproto3.ReadyForQuery{TxStatus: 'E'},
		"row": &pgproto3.DataRow{Values: [][]byte{[]byte("Z")}}, "copy in": &pgproto3.CopyInResponse{}, "error": &pgproto3.ErrorResponse{Code: "22P02"},
		"parsed": &pgproto3.ParseComplete{}, "bound": &pgproto3.BindComplete{}, "described": &pgproto3.NoData{}, "done": &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")},
		"takes own types": &pgproto3.ParameterDescription{ParameterOIDs: []uint32{FirstOwnOID}},
	}
	for conversation, want := range map[string]bool{
		"":                                      true,
		"C:query":                               false,
		"C:query S:row S:done S:ready":          true,
		"C:query C:query S:done S:ready":        false,
		"C:query S:done S:ready in transaction": false,
		"C:query S:done S:ready in transaction C:query S:error S:ready failed C:query S:done S:ready":     true,
		"C:parse C:bind C:execute S:parsed S:bound S:done":                                                false,
		"C:parse C:bind C:execute C:sync":                                                                 false,
		"C:parse C:bind C:execute C:sync S:parsed S:bound S:row S:done S:ready":                           true,
		"C:parse C:bind C:execute C:sync C:flush S:parsed S:bound S:done S:ready":                         true, // psycopg's pipeline
		"C:parse C:describe C:sync S:parsed S:described S:ready":                                          true, // the statement moves too
		"C:parse C:describe C:sync S:parsed S:takes own types S:described S:ready":                        false,
		"C:parse C:describe C:sync S:error S:ready":                                                       true,
		"C:parse C:describe C:flush S:error":                                                              false,
		"C:parse named C:flush":                                                                           false,
		"C:parse named C:describe C:flush S:parsed S:described":                                           true, // asyncpg's prepare
		"C:query S:copy in C:data C:done":                                                                 false,
		"C:query S:copy in C:data C:done S:done S:ready":                                                  true,
		"C:parse C:bind C:execute C:sync S:parsed S:bound S:copy in C:data C:done C:sync S:done S:ready":  true, // the first Sync is ignored
		"C:parse C:bind C:execute C:sync S:parsed S:bound S:copy in C:data C:fail C:sync S:error S:ready": true,
		"C:query S:parsed S:done S:ready":                                                                 false, // an answer to no request
		"C:terminate":                                                                                     false,
	} {
		traffic := New(Options{})
		for _, step := range steps(conversation) {
			from, name, _ := strings.Cut(step, ":")
			var b []byte
			var err error
			if from == "C" {
				b, err = client[name].Encode(nil)
				traffic.Sent(b)
			} else if b, err = server[name].Encode(nil); err == nil {
				traffic.Received(b)
			}
			if err != nil {
				t.Fatalf("%s: %v", step, err)
			}
		}
		if got := traffic.Idle(); got != want {
			t.Errorf("%q: idle is %v", conversation, got)
		}
	}
}

// steps splits a conversation at its C: and S:.
func steps(conversation string) (all []string) {
	for word := range strings.FieldsSeq(conversation) {
		if strings.Contains(word, ":") {
			all = append(all, word)
		} else {
			all[len(all)-1] += " " + word
		}
	}
	return all
}

// A client that flushes instead of syncing waits for the end of its statement, and nothing follows that.
// It gets the answer after one wait, and the commit at its Sync takes another.
func TestFlushedStatementIsNotHeldBack(t *testing.T) {
	track := New(Options{Writes: true})
	track.Sent(encode(t, &pgproto3.Execute{}, &pgproto3.Flush{}))
	track.Received(encode(t, &pgproto3.NoticeResponse{Code: sqlnotice.LeftWaiting, Message: "on"}))
	for _, answer := range []pgproto3.Message{&pgproto3.CommandComplete{CommandTag: []byte("CREATE TABLE")}, &pgproto3.ReadyForQuery{TxStatus: Idle}} {
		pass, rest, e := track.Received(encode(t, answer))
		if len(pass) > 0 || e != Await {
			t.Fatalf("before the wait %q is passed on: event %d", pass, e)
		}
		track.Awaited()
		if pass, _, e = track.Received(rest); !bytes.Equal(pass, encode(t, answer)) || e != More {
			t.Fatalf("after the wait %q is passed on: event %d", pass, e)
		}
		track.Sent(encode(t, &pgproto3.Sync{}))
	}
}

// Without warnings nothing says that another session has cancelled the wait in COMMIT. So the gateway waits
// if the client may have turned them off since the transaction wrote.
func TestWarningsTurnedOff(t *testing.T) {
	for _, tc := range []struct {
		prepared, parameter, tag string
		awaits                   bool
	}{
		{"SELECT $1", "client_min_messages", "SELECT 1", false},
		{"SELECT set_config($1, 'error', true)", "app.tenant", "SELECT 1", false},
		{"SELECT set_config($1, 'error', true)", "Client_Min_Messages", "SELECT 1", true},
		{"SET LOCAL client_min_messages = error", "", "SET", true},
		{"RESET ALL", "", "RESET", true},
	} {
		for _, name := range []string{"", "cached"} {
			track := New(Options{Writes: true})
			track.Sent(encode(t, &pgproto3.Parse{Name: name, Query: tc.prepared}, &pgproto3.Sync{}))
			track.Received(encode(t, &pgproto3.ParseComplete{}, &pgproto3.ReadyForQuery{TxStatus: Idle}))
			track.Sent(encode(t, &pgproto3.Bind{PreparedStatement: name, Parameters: [][]byte{[]byte(tc.parameter)}}, &pgproto3.Execute{}, &pgproto3.Sync{}))
			_, _, e := track.Received(encode(t, &pgproto3.NoticeResponse{Code: sqlnotice.Announcement, Message: "id"}, &pgproto3.BindComplete{},
				&pgproto3.CommandComplete{CommandTag: []byte(tc.tag)}, &pgproto3.ReadyForQuery{TxStatus: Idle}))
			if (e == Await) != tc.awaits {
				t.Errorf("%s as %q with %q: event %d", tc.prepared, name, tc.parameter, e)
			}
		}
	}
}

func encode(t testing.TB, messages ...pgproto3.Message) (b []byte) {
	t.Helper()
	for _, m := range messages {
		var err error
		if b, err = m.Encode(b); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

// Whatever the two sides send, the tracker does not panic, and it makes no difference where the streams
// are cut.
func FuzzTracker(f *testing.F) {
	f.Add([]byte("Q\x00\x00\x00\x10SET a.b = 1\x00"), []byte("C\x00\x00\x00\x08SET\x00Z\x00\x00\x00\x05I"), 3)
	f.Add([]byte("Q\x00\x00\x00\x03"), []byte("Z\x00\x00\x00\x03"), 1)
	f.Add([]byte("P\x00\x00\x00\x04P\x00\x00\x00\x08\x00abcS\x00\x00\x00\x04"), []byte("G\x00\x00\x00\x04E\x00\x00\x00\x04"), 5)
	f.Fuzz(func(t *testing.T, up, down []byte, size int) {
		run := func(size int) (got []byte, idle bool, names []string) {
			track := New(Options{})
			for piece := range slices.Chunk(up, size) {
				track.Sent(piece)
			}
			var rest []byte
			for piece := range slices.Chunk(down, size) {
				pass, left, e := track.Received(slices.Concat(rest, piece))
				if got, rest = append(got, pass...), left; e != More {
					break
				}
			}
			return got, track.Idle(), track.Usage().Names
		}
		got, idle, names := run(len(up) + len(down) + 1)
		if g, i, n := run(max(1, size)); !bytes.Equal(g, got) || i != idle || !slices.Equal(n, names) {
			t.Fatalf("in pieces of %d: %q, %v, %q; whole: %q, %v, %q", size, g, i, n, got, idle, names)
		}
	})
}

// Nobody calls Refreshed for a session that watches no setting.
func TestRequestAfterTheFastPath(t *testing.T) {
	track := New(Options{Writes: true})
	b := encode(t, &pgproto3.FunctionCall{Function: FirstOwnOID}, &pgproto3.Query{String: "SELECT 1"})
	if n := track.Sent(b); n != len(b) {
		t.Errorf("the server gets %d of %d bytes", n, len(b))
	}
}

// Where the server has renamed the function that warns of a cancelled wait, any warning may be that one.
func TestSuccessIsHeldAfterAnUnknownWarning(t *testing.T) {
	for limits, want := range map[Limits]Event{{}: More, {CancelWarning: true}: Await} {
		track := New(Options{Writes: true})
		track.SetLimits(limits)
		query, _ := (&pgproto3.Query{String: "INSERT INTO t VALUES (1)"}).Encode(nil)
		track.Sent(query)
		answer, _ := (&pgproto3.NoticeResponse{Severity: "WARNING", Code: "01000", Routine: "Renamed"}).Encode(nil)
		answer, _ = (&pgproto3.CommandComplete{CommandTag: []byte("INSERT 0 1")}).Encode(answer)
		if _, rest, event := track.Received(answer); event != want || (len(rest) > 0) != limits.CancelWarning {
			t.Errorf("%+v: event %v with %d bytes held, want %v", limits, event, len(rest), want)
		}
	}
}
