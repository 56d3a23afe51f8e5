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
	for status, want := range map[byte]Plan{Idle: {Action: Resend}, inBlock: {Action: Succeed, Committed: true}} {
		track := New(Options{Writes: true, Keeps: true})
		track.Sent(encode(t, &pgproto3.Query{String: "SELECT pg_logical_emit_message(true, 'a', 'b')"}))
		answer := encode(t, done, &pgproto3.ReadyForQuery{TxStatus: status})
		if pass, _, _ := track.Received(append(encode(t, tagged), answer...)); string(pass) != string(answer) {
			t.Errorf("the client gets %q", pass)
		}
		track.Sent(encode(t, &pgproto3.Query{String: map[byte]string{Idle: "INSERT INTO t VALUES (1)", inBlock: "COMMIT"}[status]}))
		if got := track.AfterLoss(Findings{Last: 7}); got != want {
			t.Errorf("in status %c the plan is %+v, want %+v", status, got, want)
		}
	}
}
