package earlycommit

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

func TestOnlyWhenAsked(t *testing.T) {
	l := newLeader(t)
	l.cutOff.Store(true)
	c := l.open("")
	time.Sleep(renewEvery)
	if c.begin() {
		t.Error("a transaction commits early without asking")
	}
	if code, _ := answered(t, c.send("COMMIT")); code != "" || l.keeper.holds() {
		t.Errorf("answers are held although no transaction has asked: %s", code)
	}
	if l.open("early").begin() {
		t.Error("a transaction commits early before answers are held")
	}
	l.cutOff.Store(false)
	holder := l.beginEarly()
	for _, settings := range []string{"quorate.commit = wait", "synchronous_commit = remote_apply", "quorate.announced = ''"} {
		c := l.open("early")
		if c.must("SET " + settings); c.begin() {
			t.Errorf("a transaction commits early with %s", settings)
		}
		c.must("ROLLBACK")
	}
	direct := postgrestest.Connect(t, l.server, "postgres")
	var waits string
	postgrestest.Exec(t, direct, "SET quorate.commit = early; BEGIN; INSERT INTO sink VALUES (0)")
	if err := direct.QueryRow(t.Context(), "SHOW synchronous_commit").Scan(&waits); err != nil || waits != "on" {
		t.Errorf("on a direct connection synchronous_commit is %q: %v", waits, err)
	}
	if code, _ := answered(t, l.open("soon").send("INSERT INTO sink VALUES (0)")); code != "22023" {
		t.Errorf("an unknown value gives %q", code)
	}
	if holder.must("COMMIT; SHOW synchronous_commit") != "on" {
		t.Error("the permit outlasts its transaction")
	}
}

// Answers are held for as long as a transaction with a permit runs, and no longer than its commit may be lost.
func TestHoldingEnds(t *testing.T) {
	l := newLeader(t)
	holder := l.beginEarly()
	eventually.True(t, time.Minute, "the permit to be withdrawn", func() bool { return l.count("SELECT pg_sequence_last_value('quorate.early_permit')") == 1 })
	time.Sleep(3 * renewEvery)
	commit := l.commitCutOff(holder)
	time.Sleep(3 * renewEvery)
	read := l.open("").send("SELECT count(*) FROM sink")
	unanswered(t, "a late COMMIT", commit)
	unanswered(t, "a read after it", read)
	l.cutOff.Store(false)
	for _, answer := range []<-chan error{commit, read} {
		if code, _ := answered(t, answer); code != "" {
			t.Errorf("with a majority: %s", code)
		}
	}
	eventually.True(t, time.Minute, "holding to end", func() bool {
		_, err := os.Stat(l.keeper.marker)
		return err != nil
	})
	l.cutOff.Store(true)
	if code, _ := answered(t, holder.send("SELECT 1")); code != "" {
		t.Errorf("a read while no commit is early: %s", code)
	}
}

func TestUnconfirmedReads(t *testing.T) {
	l := newLeader(t)
	writer, reader := l.beginEarly(), l.open("")
	writer.conn.ReadUnconfirmed(true)
	reader.conn.ReadUnconfirmed(true)
	unanswered(t, "the early COMMIT of a session that reads unconfirmed rows", l.commitCutOff(writer))
	if code, _ := answered(t, reader.send("SELECT count(*) FROM sink")); code != "" {
		t.Errorf("an unconfirmed read: %s", code)
	}
	reader.conn.ReadUnconfirmed(false)
	if code, _ := answered(t, reader.send("BEGIN; SELECT count(*) FROM sink")); code != "" {
		t.Errorf("a result within a transaction: %s", code)
	}
	unanswered(t, "its end", reader.send("ROLLBACK"))
}

func TestLostTerm(t *testing.T) {
	l := newLeader(t)
	writer, reader := l.beginEarly(), l.open("")
	id := writer.must("SELECT quorate.transaction_id()")
	commit := l.commitCutOff(writer)
	read := reader.send("SELECT count(*) FROM sink")
	unanswered(t, "a read", read)
	l.deposed.Store(true)
	if code, detail := answered(t, commit); code != "08007" || detail != id {
		t.Errorf("the writer of %s gets %q, %q", id, code, detail)
	}
	if code, _ := answered(t, read); code != "57P01" {
		t.Errorf("the reader gets %q", code)
	}
}

// A repair ends all sessions. What one of them has left in its socket is not confirmed by a later wait.
func TestAnswerFromBeforeRepair(t *testing.T) {
	l := newLeader(t)
	writer, survivor := l.beginEarly(), l.open("")
	l.cutOff.Store(true)
	unread := writer.Exec(t.Context(), "COMMIT")
	session := fmt.Sprintf("FROM pg_stat_get_activity(%d)", writer.PID())
	eventually.True(t, time.Minute, "the commit", func() bool { return l.count("SELECT count(*) "+session+" WHERE state = 'idle'") == 1 })
	l.count("SELECT count(pg_terminate_backend(pid, 20000)) " + session)
	epoch := l.keeper.load()
	l.deposed.Store(true)
	eventually.True(t, time.Minute, "the Keeper to connect again", func() bool { return l.keeper.load() != epoch })
	l.deposed.Store(false)
	l.cutOff.Store(false)
	eventually.True(t, time.Minute, "holding to end", func() bool { return !l.keeper.holds() })
	if _, err := unread.ReadAll(); err == nil || !strings.Contains(err.Error(), "08007") {
		t.Errorf("a COMMIT that may have been undone: %v", err)
	}
	survivor.must("SELECT 1")
}

func TestRestart(t *testing.T) {
	l := newLeader(t)
	l.commitCutOff(l.beginEarly())
	l.stop()
	l.start()
	read := l.open("").send("SELECT count(*) FROM sink")
	unanswered(t, "a read after a restart", read)
	l.cutOff.Store(false)
	if code, _ := answered(t, read); code != "" {
		t.Errorf("with a majority: %s", code)
	}
}

func TestLostMajority(t *testing.T) {
	l := newLeader(t)
	writer := l.beginEarly()
	commit := l.commitCutOff(writer)
	eventually.True(t, time.Minute, "early commits to stop without a majority", func() bool {
		c := l.open("early")
		defer c.conn.Close()
		return !c.begin()
	})
	l.keeper.Cancel(writer.PID())
	if code, _ := answered(t, commit); code != "08007" {
		t.Errorf("a cancelled wait ends with %q", code)
	}
}

// Before the region lets clients write in a second log, its early commits are effective, and there are no more.
func TestSecondLog(t *testing.T) {
	l := newLeader(t)
	writer, idler := l.beginEarly(), l.beginEarly()
	l.commitCutOff(writer)
	l.twoLogs.Store(true)
	drained := make(chan error, 1)
	go func() { drained <- l.keeper.Drain(t.Context()) }()
	unanswered(t, "Drain", drained)
	l.cutOff.Store(false)
	c := l.open("early")
	eventually.True(t, time.Minute, "Drain to end while transactions ask", func() bool {
		c.begin()
		c.must("ROLLBACK")
		return len(drained) > 0
	})
	if err := <-drained; err != nil {
		t.Fatal(err)
	}
	if _, err := idler.run("COMMIT"); err == nil {
		t.Error("a transaction with a permit has outlasted Drain")
	}
	if c.begin() {
		t.Error("a transaction commits early beside a second log")
	}
}

func TestWaitsAreShared(t *testing.T) {
	l := newLeader(t)
	l.beginEarly()
	before := l.rounds.Load()
	l.open("").must("SELECT repeat('x', 1000) FROM generate_series(1, 10000)")
	if n := l.rounds.Load() - before; n > 100 {
		t.Errorf("a result of 600 buffers has waited %d times", n)
	}
	idle := New(t.TempDir(), prometheus.NewRegistry(), nil)
	first, _ := idle.join(idle.Waiter(1))
	if second, _ := idle.join(idle.Waiter(2)); second != first || idle.take() != first {
		t.Error("two sessions have a round each")
	}
	if third, _ := idle.join(idle.Waiter(3)); third == first {
		t.Error("a session has joined a round that had begun")
	}
}

// The server goes on while an answer is held. Whatever it commits then, the client is never told that nothing was changed,
// and the id is that of the transaction whose answer it waits for.
func TestWriteBehindHeldAnswer(t *testing.T) {
	const write = "INSERT INTO sink VALUES (7)"
	for _, c := range []struct {
		name, sql string
		commits   int
		code      string
	}{
		{"after a notice", "DO $$ BEGIN RAISE NOTICE 'begun'; PERFORM pg_sleep(0.1); " + write + "; END $$", 1, "08007"},
		{"after a row", "SELECT 1; " + write, 1, "08007"},
		{"after a transaction that reads", "BEGIN; COMMIT; DO $$ BEGIN RAISE NOTICE 'between'; END $$; SELECT pg_sleep(0.1); " + write, 1, "08007"},
		{"after one that writes", "BEGIN; " + write + "; COMMIT; " + write, 2, "08007"},
		{"after more than is read ahead", fmt.Sprintf("SELECT repeat('x', %d); %s", 2*heldBytesMax, write), 1, "08006"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newLeader(t)
			postgrestest.Exec(t, l.admin, "DELETE FROM sink")
			l.beginEarly() // so that answers are held
			session := l.open("")
			l.cutOff.Store(true)
			answer := session.send(c.sql)
			eventually.True(t, time.Minute, "the commits", func() bool { return l.count("SELECT count(*) FROM sink") == int64(c.commits) })
			first := fmt.Sprint(":", l.count("SELECT min(xmin::text::bigint) FROM sink"))
			if c.code == "08007" { // the gateway may end the session itself
				eventually.True(t, time.Minute, "the id", func() bool { id := session.id.Load(); return id != nil && strings.HasSuffix(*id, first) })
			}
			l.deposed.Store(true)
			if code, detail := answered(t, answer); code != c.code || code == "08007" && !strings.HasSuffix(detail, first) {
				t.Errorf("the client gets %s %q; want %s, and the first transaction is %s", code, detail, c.code, first)
			}
		})
	}
}
