package earlycommit

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// heldBytesMax is how much of the server's output a Conn reads ahead. The server then waits for it.
const heldBytesMax = 16 << 10

// Conn is a client's session with this region's server. Read returns only what the client may be told.
// If that cannot be settled, it returns an error message of PostgreSQL's protocol and then io.EOF.
// One goroutine at a time may read.
type Conn struct {
	net.Conn
	waiter      *Waiter
	unconfirmed atomic.Bool
	closed      context.Context
	close       context.CancelFunc

	explained []byte // see readServer
	blamed    bool   // readServer has returned the error of Keeper.Blame

	gate   gate
	buffer []byte // nil while nothing is held
	passed []byte // for the client
	rest   []byte // follows that, and has not passed the gate
	whole  bool   // the server has ended the session, and rest is the last that it has said
	ended  error  // what Read returns after passed

	mu       sync.Mutex
	deadline time.Time // the caller's, for reads
}

// Watch wraps the connection of a session that has logged in and is idle. process is the server's.
func (k *Keeper) Watch(conn net.Conn, process uint32) *Conn {
	c := &Conn{Conn: conn, waiter: k.Waiter(process)}
	c.closed, c.close = context.WithCancel(context.Background())
	return c
}

// ReadUnconfirmed says whether the session may be told of other sessions' early commits before they are effective.
func (c *Conn) ReadUnconfirmed(may bool) { c.unconfirmed.Store(may) }

// Read implements io.Reader.
func (c *Conn) Read(p []byte) (int, error) {
	for len(c.passed) == 0 {
		if c.ended != nil {
			return 0, c.ended
		}
		if len(c.rest) > 0 && c.advance() {
			continue
		}
		if len(c.rest) > 0 || c.waiter.Due() {
			if err := c.readAhead(); err != nil {
				return 0, err
			}
			continue
		}
		c.buffer, c.passed, c.rest = nil, nil, nil
		n, err := c.readServer(p)
		if n == 0 {
			return 0, err
		}
		done, why := c.scan(p[:n])
		c.rest = append(c.rest, p[done:n]...)
		if done > 0 && why != dropped {
			return done, nil
		}
	}
	n := copy(p, c.passed)
	c.passed = c.passed[n:]
	return n, nil
}

func (c *Conn) readAhead() error {
	if c.buffer == nil {
		c.buffer = make([]byte, heldBytesMax)
	}
	kept := copy(c.buffer, c.rest) // less than fits
	n, err := c.readServer(c.buffer[kept:])
	if c.rest = c.buffer[:kept+n]; n > 0 {
		return nil // the next read has the error again
	}
	return err
}

// scan asks the Keeper after the bytes have arrived: a permit that was given later has no part in them.
func (c *Conn) scan(b []byte) (int, stop) {
	p := holdAll
	switch {
	case !c.waiter.Due():
		p = holdNone
	case c.unconfirmed.Load():
		p = holdAsked
	case c.waiter.view.Doubtful():
		p = holdResults
	}
	n, why := c.gate.scan(b, p)
	if why == wasAsked || why == wasGranted {
		c.waiter.keeper.ask(why == wasGranted)
	}
	return n, why
}

// advance takes one step with the bytes in rest. It returns false if more must arrive first.
func (c *Conn) advance() bool {
	n, why := c.scan(c.rest)
	if why != dropped {
		c.passed = c.rest[:n]
	}
	if c.rest = c.rest[n:]; n > 0 || why != needsWait {
		return n > 0 || why != needsMore
	}
	if c.passed = c.gate.overtake(c.rest); c.passed != nil {
		return true
	}
	arrived := len(c.rest)
	switch err := c.await(); {
	case err == nil:
		c.gate.awaited = arrived
	case c.closed.Err() != nil: // the caller of Close tells the client why
		c.rest, c.ended = nil, net.ErrClosed
	case c.gate.id == "" && announcement(c.rest) != nil: // it overtakes, and the wait begins again
	default:
		c.passed, c.rest, c.ended = farewell(c.gate.id, c.whole || endsRequest(c.rest), err), nil, io.EOF
		if r := c.reason(); r != nil && r.blamed {
			c.passed = r.blame()
		}
		c.Close()
	}
	return true
}

// await waits for the early commits that the session may have seen. The server goes on meanwhile, and may write and
// commit. So unless the gateway has a transaction's id, await reads on, and fails as soon as one has arrived.
func (c *Conn) await() error {
	if c.gate.id != "" {
		return c.waiter.Await(c.closed)
	}
	ctx, announced := context.WithCancel(c.closed)
	defer announced()
	var reading sync.WaitGroup
	reading.Go(func() {
		for len(c.rest) < heldBytesMax {
			if err := c.readAhead(); err != nil {
				if c.whole = err == io.EOF; c.waiter.view.Doubtful() {
					announced() // the session is over, and the doubt may last
				}
				return
			}
			if announcement(c.rest) != nil {
				announced()
				return
			}
		}
	})
	err := c.waiter.Await(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	_ = c.Conn.SetReadDeadline(time.Unix(1, 0)) // it fails only if the connection is closed, which ends the read too
	reading.Wait()
	_ = c.Conn.SetReadDeadline(c.deadline)
	return err
}

// farewell is the message that ends a session whose answer cannot be given. id is that of the first transaction
// that has written and whose end the client was not told. Without one, over says that the server is through with the request.
func farewell(id string, over bool, why error) []byte {
	m := pgproto3.ErrorResponse{
		Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: "57P01",
		Message: "terminating connection because it is not known whether a majority of the regions has the commits that the transaction may have seen: " + why.Error(),
		Detail:  "The transaction has changed no table. Requests that were sent after it may have been run.",
		Hint:    "Connect again, and repeat the transaction.",
	}
	switch {
	case id != "":
		m.Code, m.Detail, m.Hint = "08007", id, "SELECT quorate.outcome('"+id+"') tells whether it was."
		m.Message = "terminating connection because " + why.Error() + "; the transaction may have been committed"
	case !over:
		m.Code, m.Detail = "08006", "A statement that had no answer yet may have been committed."
		m.Hint += " If that is not safe, look for its rows first."
	}
	b, _ := m.Encode(nil) // it fails only beyond 1 GiB
	return b
}

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadline = t
	return c.Conn.SetReadDeadline(t)
}

// Close implements io.Closer. It also ends a wait.
func (c *Conn) Close() error {
	if r := c.reason(); r != nil && r.blamed {
		r.closed()
	}
	c.close()
	return c.Conn.Close()
}

// CloseWrite says that nothing more will be written.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Unwrap returns the connection with the server; nil if some of what was read from it is still here.
func (c *Conn) Unwrap() net.Conn {
	if len(c.passed) > 0 || len(c.rest) > 0 {
		return nil
	}
	return c.Conn
}
