package earlycommit

import (
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/pgwire"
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
}

// Explain says why the sidecar is about to terminate a process of the server, in words that follow
// "terminating connection because". It replaces the last explanation.
func (k *Keeper) Explain(process uint32, why string) {
	k.reason.Store(&reason{process, why, time.Now()})
}

// readServer reads what the server has sent, with the reason in an error that ends the session.
func (c *Conn) readServer(p []byte) (int, error) {
	if len(c.explained) == 0 {
		n, err := c.Conn.Read(p)
		r := c.waiter.keeper.reason.Load()
		if r == nil || r.process != c.waiter.process || n == 0 || time.Since(r.given) > reasonFor {
			return n, err
		}
		c.explained = explain(p[:n], r.why)
	}
	n := copy(p, c.explained)
	c.explained = c.explained[n:]
	return n, nil
}

// explain returns a copy of what was read. If that ends with the whole error of a terminated session, the copy has the reason.
func explain(read []byte, why string) []byte {
	const headerBytes = 5
	for at := range len(read) - headerBytes {
		var m pgproto3.ErrorResponse
		if read[at] != 'E' || pgwire.MessageBytes(read[at:]) != len(read)-at || m.Decode(read[at+headerBytes:]) != nil || m.Code != "57P01" {
			continue
		}
		m.Message = "terminating connection because " + why
		if explained, err := m.Encode(append([]byte(nil), read[:at]...)); err == nil {
			return explained
		}
	}
	return append([]byte(nil), read...)
}
