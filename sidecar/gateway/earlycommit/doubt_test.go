package earlycommit

import "testing"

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
