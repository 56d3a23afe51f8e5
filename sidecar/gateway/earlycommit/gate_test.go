package earlycommit

import (
	"math/rand/v2"
	"net"
	"reflect"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/entry"
	"quorate/test/endings"
)

// pieces is a connection whose bytes arrive in pieces of any size.
type pieces struct {
	net.Conn
	random *rand.Rand
}

func (p pieces) Read(b []byte) (int, error) {
	most := [...]int{3, 40, 1 << 20, 1 << 20}[p.random.IntN(4)]
	return p.Conn.Read(b[:min(len(b), 1+p.random.IntN(most))])
}

// In generated conversations an answer that counts arrives only when another session's commit from before the request
// is confirmed, and a session is told that it is idle only when its own commits are.
func TestConversations(t *testing.T) {
	l := newLeader(t)
	l.beginEarly() // so that answers are held throughout
	counted := 0
	for seed := range uint64(12) {
		c := l.open([...]string{"early", "wait"}[seed%2])
		c.must("LISTEN news")
		c.conn.Conn = pieces{c.conn.Conn, rand.New(rand.NewPCG(seed, 1))}
		talk := endings.Converse(c.conn, seed)
		for range 25 {
			var before entry.LSN
			l.count("WITH other AS (INSERT INTO sink VALUES (3)) SELECT count(set_config('synchronous_commit', 'off', true))")
			if err := l.observe("SELECT pg_current_wal_insert_lsn()::text", &before); err != nil {
				t.Fatal(err)
			}
			idle, err := talk.Step(func(m pgproto3.BackendMessage) {
				if counted++; entry.LSN(l.end.Load()) < before {
					t.Fatalf("a %T came before the commits that it may tell of were confirmed; seed %d:\n%s", m, seed, strings.Join(talk.Log, "\n"))
				}
			})
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if confirmed := l.rows.Load(); idle && confirmed < l.count("SELECT count(*) FROM sink") {
				t.Fatalf("the session is idle before its own commit is confirmed; seed %d:\n%s", seed, strings.Join(talk.Log, "\n"))
			}
		}
		c.conn.Close()
	}
	if counted < 300 {
		t.Errorf("only %d answers counted", counted)
	}
}

// A pipeline without BEGIN commits at its Sync, when the tags of its statements have left.
func TestCommitAtSync(t *testing.T) {
	l := newLeader(t)
	l.beginEarly()
	front := l.open("early").Frontend()
	until := func(last pgproto3.BackendMessage, requests ...pgproto3.FrontendMessage) <-chan error {
		for _, m := range requests {
			front.Send(m)
		}
		answer := make(chan error, 1)
		go func() {
			err := front.Flush()
			for m := pgproto3.BackendMessage(nil); err == nil && reflect.TypeOf(m) != reflect.TypeOf(last); {
				m, err = front.Receive()
			}
			answer <- err
		}()
		return answer
	}
	answered(t, until(&pgproto3.CommandComplete{}, &pgproto3.Parse{Query: "INSERT INTO sink VALUES (0)"}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Flush{}))
	l.cutOff.Store(true)
	unanswered(t, "a Sync", until(&pgproto3.ReadyForQuery{}, &pgproto3.Sync{}))
}

func TestNotificationIsHeld(t *testing.T) {
	l := newLeader(t)
	writer, listener := l.beginEarly(), l.open("")
	listener.must("LISTEN news")
	writer.must("NOTIFY news")
	l.commitCutOff(writer)
	heard := make(chan error, 1)
	go func() { heard <- listener.WaitForNotification(t.Context()) }()
	unanswered(t, "LISTEN", heard)
	l.cutOff.Store(false)
	answered(t, heard)
}
