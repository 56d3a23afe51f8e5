package tracker

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqlnotice"
)

// A transaction that only sends a logical message has the session's tag, and no announcement.
func TestTagWithoutAnnouncement(t *testing.T) {
	tagged := &pgproto3.NoticeResponse{Code: sqlnotice.TagSent, Message: "7"}
	done := &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}
	for status, want := range map[byte]Plan{Idle: {Action: Resend, Attempted: true}, InBlock: {Action: Succeed, Committed: true}} {
		track := New(Options{Writes: true, Keeps: true})
		track.Sent(encode(t, &pgproto3.Query{String: "SELECT pg_logical_emit_message(true, 'a', 'b')"}))
		answer := encode(t, done, &pgproto3.ReadyForQuery{TxStatus: status})
		if pass, _, _ := track.Received(append(encode(t, tagged), answer...)); string(pass) != string(answer) {
			t.Errorf("the client gets %q", pass)
		}
		track.Sent(encode(t, &pgproto3.Query{String: map[byte]string{Idle: "INSERT INTO t VALUES (1)", InBlock: "COMMIT"}[status]}))
		if got := track.AfterLoss(Findings{Last: 7}); got != want {
			t.Errorf("in status %c the plan is %+v, want %+v", status, got, want)
		}
	}
}

// Whatever the log has, a command on a database is neither sent again nor reported as failed, once it may have committed.
func TestCommandsOnDatabasesAreNotGuessed(t *testing.T) {
	for _, tc := range []struct {
		before []string // tags in a transaction block
		open   string
		want   Action
	}{
		{nil, "CREATE DATABASE a", End},
		{nil, "drop database a (force)", End},
		{nil, "ALTER DATABASE a RENAME TO b", End},
		{[]string{"BEGIN"}, "ALTER DATABASE a RENAME TO b", Fail},
		{[]string{"BEGIN", "ALTER DATABASE"}, "COMMIT", End},
		{[]string{"BEGIN", "ALTER DATABASE"}, "ROLLBACK", Succeed},
	} {
		track := New(Options{Writes: true, Keeps: true})
		for _, tag := range tc.before {
			track.Sent(encode(t, &pgproto3.Query{String: tag}))
			track.Received(encode(t, &pgproto3.CommandComplete{CommandTag: []byte(tag)}, &pgproto3.ReadyForQuery{TxStatus: InBlock}))
		}
		track.Sent(encode(t, &pgproto3.Query{String: tc.open}))
		if got := track.AfterLoss(Findings{}); got.Action != tc.want || got.Absent || got.Committed {
			t.Errorf("%s after %q: the plan is %+v, want action %d", tc.open, tc.before, got, tc.want)
		}
	}
}

func TestCommandsOnDatabasesAreAwaited(t *testing.T) {
	for _, tag := range []string{"CREATE DATABASE", "DROP DATABASE"} {
		track := New(Options{Writes: true})
		track.Sent(encode(t, &pgproto3.Query{String: tag + " a"}))
		if pass, _, e := track.Received(encode(t, &pgproto3.CommandComplete{CommandTag: []byte(tag)}, &pgproto3.ReadyForQuery{TxStatus: Idle})); len(pass) > 0 || e != Await {
			t.Errorf("%s: the client gets %q before a majority has it", tag, pass)
		}
	}
}
