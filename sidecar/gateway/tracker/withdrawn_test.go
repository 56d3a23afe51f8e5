package tracker

import (
	"bytes"
	"slices"
	"testing"

	"quorate/sidecar/postgres/pgwire"
)

// The answer to withdrawn requests does not depend on the pieces in which they arrive, and the goodbye is left.
func TestWithdrawInPieces(t *testing.T) {
	message := func(kind byte, body string) []byte { return pgwire.Frame(kind, []byte(body)) }
	ready := func(status byte) []byte { return pgwire.Frame(readyForQuery, []byte{status}) }
	run := slices.Concat(message(bind, "\x00\x00\x00\x00\x00\x00\x00\x00"), message(execute, "\x00\x00\x00\x00\x00"), message(flush, ""), message(syncMessage, ""))
	sent := slices.Concat(message(syncMessage, ""), message(parse, "\x00BEGIN\x00\x00\x00"), run,
		message(query, "ROLLBACK"+string(bytes.Repeat([]byte{' '}, withdrawnBytes))+"TO s\x00"), message(copyDone, ""), message(query, "COMMIT\x00"), pgwire.Goodbye)
	want := slices.Concat(ready(Idle), withdrawnError, ready(Failed), withdrawnError, ready(Failed), withdrawnError, ready(Idle))
	for size := 1; size <= len(sent); size++ {
		track, b := New(Options{}), sent
		var got []byte
		for {
			n, answer := track.Withdraw(b[:min(size, len(b))])
			got, b = append(got, answer...), b[n:]
			if n == 0 {
				break
			}
		}
		if !bytes.Equal(got, want) || !bytes.Equal(b, pgwire.Goodbye) || track.Withdrawing() || track.Due() {
			t.Fatalf("in pieces of %d bytes the client gets %q, and %q is left", size, got, b)
		}
	}
}

// A Guard may object to the statement by which CatchUp fails a block, as a follower does under SERIALIZABLE. The client's next request passes.
func TestCatchUpLeavesNoRefusal(t *testing.T) {
	track := New(Options{})
	track.Sent(pgwire.Frame(query, []byte("BEGIN\x00")))
	track.Received(slices.Concat(pgwire.Frame(commandComplete, []byte("BEGIN\x00")), pgwire.Frame(readyForQuery, []byte{InBlock})))
	track.UseGuard(func(m Message) []byte {
		if bytes.HasPrefix(m.Body, []byte("SELECT")) {
			return forgottenError
		}
		return nil
	})
	track.Withdraw(pgwire.Frame(query, []byte("SELECT 1\x00")))
	if own := track.CatchUp(); !bytes.Contains(own, []byte(failingStatement)) {
		t.Fatalf("the server gets %q", own)
	}
	rollback := pgwire.Frame(query, []byte("ROLLBACK\x00"))
	if n := track.Sent(rollback); n != len(rollback) || !bytes.Equal(track.Refuse(rollback), rollback) {
		t.Errorf("the ROLLBACK does not reach the server as it is: %d of its %d bytes were taken", n, len(rollback))
	}
}
