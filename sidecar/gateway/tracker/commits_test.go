package tracker

import (
	"slices"
	"strings"
	"testing"

	"quorate/replication/sqlnotice"
	"quorate/sidecar/postgres/pgwire"
)

func TestOnlyRequestsThatEndWithTheirCommitAreTimed(t *testing.T) {
	// A step is a query of the client (>), or of the server an announcement (#), ReadyForQuery (=), an error (!) or a tag.
	for _, tc := range []struct {
		name, steps string
		want        []Commit
	}{
		{"a block", ">BEGIN BEGIN =T >INSERT #7 INSERT =T >COMMIT COMMIT =I", []Commit{{7, true, true}}},
		{"a statement by itself", ">INSERT #7 INSERT =I", []Commit{{7, true, false}}},
		{"a reader", ">BEGIN BEGIN =T >COMMIT COMMIT =I", nil},
		{"a statement before COMMIT", ">BEGIN BEGIN =T >INSERT;COMMIT #7 INSERT COMMIT =I", []Commit{{Xid: 7}}},
		{"a statement after COMMIT", ">BEGIN;INSERT BEGIN #7 INSERT =T >COMMIT;SELECT COMMIT SELECT =I", []Commit{{Xid: 7}}},
		{"an error after COMMIT", ">BEGIN;INSERT BEGIN #7 INSERT =T >COMMIT;SELECT COMMIT ! =I", []Commit{{Xid: 7}}},
		{"a procedure", ">CALL #7 CALL =I", []Commit{{Xid: 7}}},
		{"a pipeline, and a request after it", ">INSERT >INSERT #7 INSERT =I #8 INSERT =I >INSERT #9 INSERT =I", []Commit{{Xid: 7}, {Xid: 8}, {9, true, false}}},
		{"an answer that is not whole", ">BEGIN;INSERT BEGIN #7 INSERT =T >COMMIT COMMIT", nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			track := New(Options{Writes: true, Keeps: true})
			for step := range strings.FieldsSeq(tc.steps) {
				switch text := step[1:]; step[0] {
				case '>':
					track.Sent(pgwire.Frame(query, []byte(text+"\x00")))
				case '#':
					track.Received(pgwire.Frame(noticeResponse, []byte("VINFO\x00C"+sqlnotice.Announcement+"\x00M"+text+"\x00\x00")))
				case '=':
					track.Received(pgwire.Frame(readyForQuery, []byte(text)))
				case '!':
					track.Received(pgwire.Frame(errorResponse, []byte("VERROR\x00C22012\x00\x00")))
				default:
					track.Received(pgwire.Frame(commandComplete, []byte(step+"\x00")))
				}
			}
			var got []Commit
			for commit, found := track.NextCommit(); found; commit, found = track.NextCommit() {
				got = append(got, commit)
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("the commits are %+v, want %+v", got, tc.want)
			}
		})
	}
}
