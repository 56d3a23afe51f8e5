package gateway

import (
	"bytes"
	"slices"

	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

// watchedMax bounds the transactions of one request that are watched, the newest.
const watchedMax = 16

// readyAndIdle is the message with which a server ends a request outside a transaction.
var readyAndIdle = pgwire.Frame(pgwire.ReadyForQuery, []byte{tracker.Idle})

// commitWatch notices without PostgreSQL's warning that a COMMIT has not waited: the server goes on talking while
// the sidecar knows that no majority has the commit. It runs in the server's region, on the goroutine that reads.
type commitWatch struct {
	leaders *leaders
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
	shards := w.leaders.joined()
	unconfirmed = shards != nil && shards.Unconfirmed(w.xids)
	if !unconfirmed && bytes.HasSuffix(b, readyAndIdle) {
		w.xids = w.xids[:0]
	}
	return unconfirmed
}

// unconfirmed reports whether p, which was just read, may tell of a commit that no majority has.
func (b *backend) unconfirmed(p []byte) bool {
	if remote, ok := b.conn.(*remoteConn); ok {
		return remote.unconfirmed
	}
	return b.commits != nil && b.commits.read(p)
}
