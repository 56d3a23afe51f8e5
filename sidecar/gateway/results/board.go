package results

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/entry"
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
	sessions map[entry.Tag]*Conn
}

// Watch wraps the connection of a session. clientKey has proved the password of its role. Unless indifferent is
// set, a routine or a rule of the database may tell the protocols apart. Then simple queries reach the server as they are, and
// have no results in the log.
func (b *Board) Watch(conn net.Conn, tag entry.Tag, clientKey []byte, indifferent *atomic.Bool) *Conn {
	c := &Conn{Conn: conn, board: b, tag: tag, aead: sealer(clientKey, tag), exchange: exchange{status: idle, indifferent: indifferent}}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sessions == nil {
		b.sessions = map[entry.Tag]*Conn{}
	}
	b.sessions[tag] = c
	return c
}

func (b *Board) forget(c *Conn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sessions[c.tag] == c {
		delete(b.sessions, c.tag)
	}
}

func (b *Board) patient() bool {
	last := b.inVain.Load()
	return last == nil || time.Since(*last) > impatientFor
}

// Take returns the sealed answer to the request that has made a transaction; nil: there is none. The caller has
// seen the commit of that transaction.
func (b *Board) Take(tag entry.Tag, xid uint64) []byte {
	b.mu.RLock()
	c := b.sessions[tag]
	b.mu.RUnlock()
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.exchange.expects(xid) && (c.reading.Load() || b.patient()) && !c.await(xid) {
		b.inVain.Store(new(time.Now()))
	}
	answer := c.exchange.answerFor(xid)
	if answer == nil {
		return nil
	}
	return c.aead.Seal(nil, nonceOf(xid), answer, nil)
}
