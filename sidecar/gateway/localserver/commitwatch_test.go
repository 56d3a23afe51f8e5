package localserver

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqlnotice"
)

// The last announcement counts, and none that a client has only quoted.
func TestAnnounced(t *testing.T) {
	var all []byte
	for _, m := range []pgproto3.BackendMessage{
		&pgproto3.NoticeResponse{Severity: "INFO", SeverityUnlocalized: "INFO", Code: sqlnotice.Announcement, Message: "a"},
		&pgproto3.NoticeResponse{Severity: "INFORMACIÓN", SeverityUnlocalized: "INFO", Code: sqlnotice.Announcement, Message: "b"},
		&pgproto3.DataRow{Values: [][]byte{[]byte("VINFO C" + sqlnotice.Announcement + " Mc")}},
	} {
		var err error
		if all, err = m.Encode(all); err != nil {
			t.Fatal(err)
		}
	}
	if ids := announced(all); !slices.Equal(ids, []string{"a", "b"}) {
		t.Errorf("transactions %q were announced, want a and b", ids)
	}
}
