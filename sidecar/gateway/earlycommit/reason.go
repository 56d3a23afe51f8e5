package earlycommit

import (
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/postgres/pgwire"
)

// PostgreSQL tells a terminated session only that an administrator has done it. If the sidecar has, the
// session's Conn puts the reason into that error.

// reasonFor is how long after Explain the error may arrive. The number of a process is used again later.
const reasonFor = time.Minute

// reason is why the sidecar terminates a process.
type reason struct {
	process uint32
	why     string
	given   time.Time
	blamed  bool   // the session's request must not be run again
	closed  func() // is called when a blamed session's Conn is closed
}

// Explain says why the sidecar is about to terminate a process of the server, in words that follow
// "terminating connection because". It replaces the last explanation.
func (k *Keeper) Explain(process uint32, why string) {
	k.reason.Store(&reason{process: process, why: why, given: time.Now()})
}

// Blame is Explain for a session whose commit takes the database out of service. The session ends with an error that no
// gateway hides, so that the request does not do the same to the next leader. The channel is closed when the session has
// ended in the gateway too, which never happens for a direct connection.
func (k *Keeper) Blame(process uint32, why string) <-chan struct{} {
	ended := make(chan struct{})
	k.reason.Store(&reason{process: process, why: why, given: time.Now(), blamed: true, closed: sync.OnceFunc(func() { close(ended) })})
	return ended
}

// reason returns why the sidecar terminates the session; nil if it does not.
func (c *Conn) reason() *reason {
	r := c.waiter.keeper.reason.Load()
	if r == nil || r.process != c.waiter.process || time.Since(r.given) > reasonFor {
		return nil
	}
	return r
}

// blame is the error that ends a blamed session. A recovery may keep the transaction, so its outcome is not known.
func (r *reason) blame() []byte {
	b, _ := (&pgproto3.ErrorResponse{
		Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: refusal.CodeInDoubt, Message: "terminating connection because " + r.why,
		Detail: "The transaction is discarded if another region takes over, and stays if none can.",
		Hint:   "Do not repeat the transaction as it is: it would take the next leader out of service too.",
	}).Encode(nil) // it fails only beyond 1 GiB
	return b
}

// readServer reads what the server has sent, with the reason in an error that ends the session.
func (c *Conn) readServer(p []byte) (int, error) {
	if len(c.explained) == 0 {
		n, err := c.Conn.Read(p)
		switch r := c.reason(); {
		case r == nil || n == 0 && (!r.blamed || c.blamed || errors.Is(err, os.ErrDeadlineExceeded)):
			return n, err
		case n == 0: // the server has not said why, because the session asks for no warnings
			c.explained, c.blamed = r.blame(), true
		default:
			c.explained, c.blamed = r.explain(p[:n])
		}
	}
	n := copy(p, c.explained)
	c.explained = c.explained[n:]
	return n, nil
}

// explain returns a copy of what was read. If that ends with the whole message by which the server terminates a session,
// the copy has the reason. In a COMMIT that waits, this message is a warning.
func (r *reason) explain(read []byte) (explained []byte, blamed bool) {
	const headerBytes = 5
	for at := range len(read) - headerBytes {
		var m pgproto3.ErrorResponse
		if read[at] != 'E' && (read[at] != 'N' || !r.blamed) || pgwire.MessageBytes(read[at:]) != len(read)-at || m.Decode(read[at+headerBytes:]) != nil || m.Code != "57P01" {
			continue
		}
		if r.blamed {
			return slices.Concat(read[:at], r.blame()), true
		}
		m.Message = "terminating connection because " + r.why
		if explained, err := m.Encode(slices.Clone(read[:at])); err == nil {
			return explained, false
		}
	}
	return slices.Clone(read), false
}
