package earlycommit

import (
	"testing"
	"time"

	"quorate/test/eventually"
)

// In doubt nothing is answered, not even within a transaction.
func TestDoubtHoldsResults(t *testing.T) {
	l := newLeader(t)
	state := l.keeper.Doubt()
	c, unconfirmed := l.open(""), l.open("")
	unconfirmed.conn.ReadUnconfirmed(true)
	c.must("BEGIN")
	state.Begin()
	read := c.send("SELECT count(*) FROM sink")
	unanswered(t, "a read", read)
	unconfirmed.must("SELECT count(*) FROM sink")
	state.End()
	if code, _ := answered(t, read); code != "" {
		t.Errorf("when the commits are effective: %s", code)
	}
	state.Begin()
	read = c.send("SELECT count(*) FROM sink")
	state.Discard()
	state.End()
	if code, _ := answered(t, read); code != "57P01" && code != "08006" {
		t.Errorf("when the commits are discarded: %q, want the end of the session", code)
	}
}

// The process of a session with temporary tables outlasts a repair. A wait that began before must fail all the same.
func TestDiscardEndsARunningWait(t *testing.T) {
	l := newLeader(t)
	writer := l.beginEarly()
	l.cutOff.Store(true)
	commit := writer.send("COMMIT")
	eventually.True(t, time.Minute, "the answer is held", func() bool {
		l.keeper.mu.Lock()
		defer l.keeper.mu.Unlock()
		return len(l.keeper.waiting) > 0
	})
	state := l.keeper.Doubt()
	state.Begin()
	state.Discard()
	state.End()
	l.cutOff.Store(false)
	if code, _ := answered(t, commit); code != "08007" {
		t.Errorf("a COMMIT that was discarded gets %q, want 08007", code)
	}
}
