package tracker

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Where the server has renamed the function that warns of a cancelled wait, any warning may be that one.
func TestSuccessIsHeldAfterAnUnknownWarning(t *testing.T) {
	for limits, want := range map[Limits]Event{{}: More, {CancelWarning: true}: Await} {
		track := New(Options{Writes: true})
		track.SetLimits(limits)
		query, _ := (&pgproto3.Query{String: "INSERT INTO t VALUES (1)"}).Encode(nil)
		track.Sent(query)
		answer, _ := (&pgproto3.NoticeResponse{Severity: "WARNING", Code: "01000", Routine: "Renamed"}).Encode(nil)
		answer, _ = (&pgproto3.CommandComplete{CommandTag: []byte("INSERT 0 1")}).Encode(answer)
		if _, rest, event := track.Received(answer); event != want || (len(rest) > 0) != limits.CancelWarning {
			t.Errorf("%+v: event %v with %d bytes held, want %v", limits, event, len(rest), want)
		}
	}
}
