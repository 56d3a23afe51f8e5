package tracker

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqlnotice"
)

// A generated request loses its server after each message of its answer. What the client had and what it gets from the
// log must be that answer. An answer that does not fit the request, or belongs to an earlier transaction, is not given.
func TestAnswersFromTheLog(t *testing.T) {
	const insert = "INSERT INTO t VALUES (1) RETURNING n"
	announce := func(xid string) pgproto3.Message {
		return &pgproto3.NoticeResponse{Code: sqlnotice.Announcement, Message: "r:" + xid}
	}
	ready, tag := &pgproto3.ReadyForQuery{TxStatus: Idle}, &pgproto3.CommandComplete{CommandTag: []byte("INSERT 0 1")}
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		var request, answer []pgproto3.Message
		rows := func() {
			for n := range r.IntN(4) {
				answer = append(answer, &pgproto3.DataRow{Values: [][]byte{{byte(n)}}})
			}
		}
		for range r.IntN(3) {
			request = append(request, &pgproto3.Parse{Query: insert}, &pgproto3.Describe{ObjectType: 'S'}, &pgproto3.Bind{}, &pgproto3.Execute{})
			answer = append(answer, &pgproto3.ParseComplete{}, &pgproto3.ParameterDescription{}, &pgproto3.RowDescription{}, &pgproto3.BindComplete{})
			rows()
			answer = append(answer, pick[pgproto3.Message](r, tag, &pgproto3.PortalSuspended{}))
		}
		if request = append(request, &pgproto3.Sync{}); len(answer) == 0 {
			request, answer = []pgproto3.Message{&pgproto3.Query{String: insert}}, []pgproto3.Message{&pgproto3.RowDescription{}}
			rows()
			answer = append(answer, tag)
		}
		whole := encode(t, answer...)
		for given := range len(answer) + 1 {
			track := New(Options{Writes: true, Keeps: true})
			track.Sent(encode(t, &pgproto3.Query{String: insert}))
			track.Received(encode(t, announce("7"), tag, ready))
			track.Sent(encode(t, request...))
			if r.IntN(2) == 0 {
				track.Received(encode(t, announce("8")))
			}
			had, _, _ := track.Received(encode(t, answer[:given]...))
			if p := track.AfterLoss(Findings{Last: 7, Answer: whole}); p.Action == Deliver {
				t.Fatalf("seed %d: the answer of the previous transaction is given", seed)
			}
			if p := track.AfterLoss(Findings{Last: 8, Answer: encode(t, &pgproto3.CloseComplete{})}); p.Action == Deliver && given < len(answer) {
				t.Fatalf("seed %d: an answer that does not fit is given after %d messages", seed, given)
			}
			p := track.AfterLoss(Findings{Last: 8, Answer: whole})
			if p.Action != Deliver {
				t.Fatalf("seed %d: after %d messages the plan is %+v", seed, given, p)
			}
			if got := append(had, track.Conclude(p)...); !bytes.Equal(got, append(whole, encode(t, ready)...)) || !track.Quiet() {
				t.Fatalf("seed %d: after %d messages the client gets %q, want %q", seed, given, got, whole)
			}
		}
	}
}
