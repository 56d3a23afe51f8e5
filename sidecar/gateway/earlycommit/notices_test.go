package earlycommit

import (
	"bytes"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/tracker"
)

// Each notice goes from the function that raises it through a Conn and a tracker, as in a gateway, and
// ends at its own reader. The replication slots' calls take another way, which their package tests.
func TestEachNoticeReachesItsReader(t *testing.T) {
	l := newLeader(t)
	raised := map[string]bool{sqlnotice.SlotCall: true}
	for _, c := range []struct {
		sql     string
		tracked []string // the notices that pass the Conn
		asks    bool
	}{
		{"INSERT INTO sink VALUES (1)", []string{sqlnotice.Announcement}, false},
		{"CREATE TABLE noticed (id int)", []string{sqlnotice.TagSent, sqlnotice.Announcement}, false},
		{"SELECT quorate.send('quorate.ddl.builds', '{\"builds\": []}')", []string{sqlnotice.TagSent}, false},
		{"CREATE TYPE pair AS (a int); CREATE TABLE pairs (p pair)", []string{sqlnotice.TagSent, sqlnotice.Announcement, sqlnotice.LeftWaiting}, false},
		{"SET client_min_messages = error; INSERT INTO sink VALUES (1)", []string{sqlnotice.Unmuted, sqlnotice.Announcement}, false},
		{"SET quorate.commit = early; INSERT INTO sink VALUES (1)", []string{sqlnotice.Announcement}, true},
		// As the previous version's quorate.commit_early asks.
		{"DO $$ BEGIN RAISE INFO 'wait' USING ERRCODE = '" + sqlnotice.TagSent + "'; END $$", nil, true},
	} {
		plain, err := pgconn.Connect(t.Context(), l.server.DSN("postgres")+"?quorate.announced=0&quorate.awaits=on&quorate.unmutes=on&quorate.tag=0123456789")
		if err != nil {
			t.Fatal(err)
		}
		if err := plain.SyncConn(t.Context()); err != nil { // see postgrestest.Socket
			t.Fatal(err)
		}
		session, err := plain.Hijack()
		if err != nil {
			t.Fatal(err)
		}
		conn := l.keeper.Watch(session.Conn, session.PID)
		defer conn.Close()
		track := tracker.New(tracker.Options{Writes: true, Keeps: true})
		request, _ := (&pgproto3.Query{String: "BEGIN; " + c.sql}).Encode(nil)
		track.Sent(slices.Clone(request))
		if _, err := conn.Write(request); err != nil {
			t.Fatal(err)
		}
		var tracked []string
		for front, ready := pgproto3.NewFrontend(conn, conn), false; !ready; {
			m, err := front.Receive()
			if err != nil {
				t.Fatal(err)
			}
			switch m := m.(type) {
			case *pgproto3.ErrorResponse:
				t.Fatalf("%s: %s", c.sql, m.Message)
			case *pgproto3.NoticeResponse:
				tracked, raised[m.Code] = append(tracked, m.Code), true
			case *pgproto3.ReadyForQuery:
				ready = true
			}
			encoded, _ := m.Encode(nil)
			if pass, _, _ := track.Received(encoded); bytes.Contains(pass, []byte("\x00CQU0")) {
				t.Errorf("%s: the client gets %q", c.sql, pass)
			}
		}
		if !slices.Equal(slices.Compact(tracked), c.tracked) || conn.gate.asked != c.asks {
			t.Errorf("%s: the tracker gets %v, want %v; it asks to commit early: %t", c.sql, tracked, c.tracked, conn.gate.asked)
		}
		raised[sqlnotice.EarlyAsked] = raised[sqlnotice.EarlyAsked] || c.asks
		conn.Close()
	}
	for code, name := range sqlnotice.Names {
		if !raised[code] {
			t.Errorf("no case raises %s", name)
		}
	}
}
