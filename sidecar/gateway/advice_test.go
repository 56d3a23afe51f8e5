package gateway

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/tracker"
)

// What comes before and after an error with a hint arrives unchanged, and so do other errors.
func TestAdvice(t *testing.T) {
	readOnly := pgproto3.ErrorResponse{Severity: "ERROR", Code: refusal.CodeReadOnly, Message: "cannot execute INSERT in a read-only transaction"}
	hinted, other, advised := readOnly, readOnly, readOnly
	hinted.Hint, other.Code, advised.Hint = "as the server says", "22P02", adviceToReaders[refusal.CodeReadOnly]
	for _, tc := range []struct {
		name       string
		sent, want pgproto3.ErrorResponse
	}{
		{"without a hint", readOnly, advised},
		{"with one of the server", hinted, hinted},
		{"another error", other, other},
	} {
		around := func(e pgproto3.ErrorResponse) string {
			var b []byte
			for _, m := range []pgproto3.BackendMessage{&pgproto3.CommandComplete{}, &e, &pgproto3.ReadyForQuery{TxStatus: 'I'}, &e, &pgproto3.ReadyForQuery{TxStatus: 'I'}} {
				var err error
				if b, err = m.Encode(b); err != nil {
					t.Fatal(err)
				}
			}
			return string(b)
		}
		sent := around(tc.sent)
		for how, r := range map[string]io.Reader{"at once": strings.NewReader(sent), "byte by byte": iotest.OneByteReader(strings.NewReader(sent))} {
			traffic := asked(tracker.Options{Hints: adviceToReaders}, 2)
			got := passedOn(t, traffic, r)
			if want := around(tc.want); got != want {
				t.Errorf("%s, %s: the client gets %q, want %q", tc.name, how, got, want)
			}
			if !traffic.Idle() {
				t.Errorf("%s, %s: the session is not idle", tc.name, how)
			}
		}
	}
}

// hint returns the hint of a server's error.
func hint(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Hint
	}
	return ""
}
