package localserver

import (
	"bytes"
	"slices"

	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// watchedMax bounds the transactions of one request that are watched, the newest.
const watchedMax = 16

// readyAndIdle is the message with which a server ends a request outside a transaction.
var readyAndIdle = pgwire.Frame(pgwire.ReadyForQuery, []byte{tracker.Idle})

// commitWatch notices without PostgreSQL's warning that a COMMIT has not waited: the server goes on talking while
// the sidecar knows that no majority has the commit. It runs in the server's region, on the goroutine that reads.
type commitWatch struct {
	leaders *routing.Leaders
	last    string   // the transaction that the server has announced last
	xids    []uint64 // of those that it has announced since it was last idle
}

// read takes what the server has sent, and reports whether that may tell of an unconfirmed commit.
func (w *commitWatch) read(b []byte) (unconfirmed bool) {
	for _, id := range announced(b) {
		w.last = id
		if xid := tracker.XidOf(id); xid != 0 && !slices.Contains(w.xids, xid) {
			w.xids = append(w.xids[max(0, len(w.xids)+1-watchedMax):], xid)
		}
	}
	if len(w.xids) == 0 {
		return false
	}
	shards := w.leaders.Joined()
	unconfirmed = shards != nil && shards.Unconfirmed(w.xids)
	if !unconfirmed && bytes.HasSuffix(b, readyAndIdle) {
		w.xids = w.xids[:0]
	}
	return unconfirmed
}

// announcing is what the server's announcement has before the id.
var announcing = []byte("\x00VINFO\x00C" + sqlnotice.Announcement + "\x00M")

// announced returns the transaction ids in what a server sends. Messages of other kinds
// contain no such bytes, except binary values that a client has made to contain them.
func announced(b []byte) (ids []string) {
	for {
		_, after, found := bytes.Cut(b, announcing)
		if !found {
			return ids
		}
		text, rest, whole := bytes.Cut(after, []byte{0})
		if whole {
			ids = append(ids, string(text))
		}
		b = rest
	}
}
