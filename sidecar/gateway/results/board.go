package results

import (
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/serverconn"
)

const (
	// answerWithin is how long capture waits for an answer. The server has sent it before the commit, so only the
	// goroutine that reads the session has yet to run.
	answerWithin = 25 * time.Millisecond
	// impatientFor is how long after a wait in vain capture waits only for sessions that are being read. A reader may
	// wait for its client, or for an early commit and so for capture itself. All commits would wait with it.
	impatientFor = time.Second
)

// Board has the sessions with a tag that this region's server runs. The zero value is ready.
type Board struct {
	inVain atomic.Pointer[time.Time] // when the last wait has run out; nil: none has

	mu       sync.RWMutex
	sessions map[entry.Tag]*exchange
}

// Watch adds the handler to a session. clientKey has proved the password of its role. Unless indifferent is
// set, a routine or a rule of the database may tell the protocols apart. Then simple queries reach the server as they are, and
// have no results in the log.
func (b *Board) Watch(conn *serverconn.Conn, tag entry.Tag, clientKey []byte, indifferent *atomic.Bool) {
	x := &exchange{conn: conn, board: b, tag: tag, aead: sealer(clientKey, tag), indifferent: indifferent}
	conn.Handle(x, true)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sessions == nil {
		b.sessions = map[entry.Tag]*exchange{}
	}
	b.sessions[tag] = x
}

// End implements serverconn.Handler. Capture may ask for an answer after the server has ended its session.
func (x *exchange) End(closed bool) func() {
	b := x.board
	b.mu.Lock()
	defer b.mu.Unlock()
	if closed && b.sessions[x.tag] == x {
		delete(b.sessions, x.tag)
	}
	return nil
}

func (b *Board) patient() bool {
	last := b.inVain.Load()
	return last == nil || time.Since(*last) > impatientFor
}

// Take returns the sealed answer to the request that has made a transaction; nil: there is none. The caller has
// seen the commit of that transaction.
func (b *Board) Take(tag entry.Tag, xid uint64) []byte {
	b.mu.RLock()
	x := b.sessions[tag]
	b.mu.RUnlock()
	if x == nil {
		return nil
	}
	x.conn.Mu.Lock()
	defer x.conn.Mu.Unlock()
	if x.expects(xid) && (x.conn.Reading.Load() || b.patient()) && !x.await(xid) {
		b.inVain.Store(new(time.Now()))
	}
	answer := x.answerFor(xid)
	if answer == nil {
		return nil
	}
	return x.aead.Seal(nil, nonceOf(xid), answer, nil)
}

// await reports whether the answer for a transaction is settled in time. The caller holds Conn.Mu, which is free meanwhile.
func (x *exchange) await(xid uint64) bool {
	c, late := x.conn, false
	defer time.AfterFunc(answerWithin, func() {
		c.Mu.Lock()
		defer c.Mu.Unlock()
		late = true
		c.Changed.Broadcast()
	}).Stop()
	for x.expects(xid) && !late {
		c.Changed.Wait()
	}
	return !x.expects(xid)
}
