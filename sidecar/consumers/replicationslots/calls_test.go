package replicationslots

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqlnotice"
	"quorate/sidecar/postgres/pgwire"
)

// A call begins where the server makes it, is over before the client hears that its function is, and never reaches the client.
func TestCallsAreTakenOut(t *testing.T) {
	encode := func(code, text, where string) []byte {
		b, _ := (&pgproto3.NoticeResponse{Severity: "INFO", Code: code, Message: text, Where: where}).Encode(nil)
		return b
	}
	drop := encode(sqlnotice.SlotCall, `{"do": "drop", "name": "shop"}`, "")
	long := encode(sqlnotice.SlotCall, `{"do": "current"}`, strings.Repeat("x", 2*serverBufferBytes))
	before := slices.Concat(encode("00000", "{}", ""), pgwire.Frame('D', bytes.Repeat(drop, 2000))) // a row may look like anything
	row := pgwire.Frame('D', nil)
	for _, last := range []byte{pgwire.ReadyForQuery, pgwire.ErrorResponse} {
		for _, pieces := range []func(io.Reader) io.Reader{iotest.OneByteReader, iotest.HalfReader, iotest.DataErrReader} {
			var got bytes.Buffer
			var events []string
			note := func(what string) { events = append(events, fmt.Sprint(what, " at ", got.Len()-len(before))) }
			end := pgwire.Frame(last, []byte{0})
			conn := &callingConn{in: bufio.NewReaderSize(pieces(bytes.NewReader(slices.Concat(before, drop, long, row, end))), serverBufferBytes), begin: func(c call) func() {
				note(c.Do + c.Name)
				return func() { note("over") }
			}}
			want := []string{"dropshop at 0", "over at 0", "current at 0", "over at 5"}
			if _, err := got.ReadFrom(conn); err != nil || !bytes.Equal(got.Bytes(), slices.Concat(before, row, end)) || !slices.Equal(events, want) {
				t.Errorf("before %q: %d bytes, %q, %v", last, got.Len(), events, err)
			}
		}
	}
}

func TestParseTimeout(t *testing.T) {
	for shown, want := range map[string]time.Duration{"0": math.MaxInt64, "250ms": 250 * time.Millisecond, "1min": time.Minute, "24d": 24 * 24 * time.Hour, "": 0, "1w": 0} {
		if got, err := parseTimeout(shown); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %s, %v", shown, got, err)
		}
	}
}

func TestShadowCatalog(t *testing.T) {
	for path, want := range map[string]string{
		`"$user", public`:      `"$user", public, pg_quorate_slots, pg_catalog`,
		`""`:                   `pg_quorate_slots, pg_catalog`,
		`PG_CATALOG,shop`:      `pg_quorate_slots, PG_CATALOG, shop`,
		`"a,pg_catalog,b", eu`: `"a,pg_catalog,b", eu, pg_quorate_slots, pg_catalog`,
	} {
		if got := shadowCatalog(path); got != want {
			t.Errorf("%s becomes %s, want %s", path, got, want)
		}
	}
}
