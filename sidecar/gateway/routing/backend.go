package routing

import (
	"bytes"
	"context"
	"io"
	"time"

	"quorate/sidecar/postgres/pgwire"
)

const (
	// ReadSetting is the setting with which a session says how new the data must be that it reads.
	// The server keeps it, with all that SET, ROLLBACK and RESET do to it, and is asked before a
	// request if an earlier one may have changed it.
	ReadSetting = "quorate.read"
	// LocalLevel is the level of ReadSetting that asks for nothing.
	LocalLevel = "local"
	// UnconfirmedLevel is the level of ReadSetting that does not wait for other sessions' early commits.
	UnconfirmedLevel = "unconfirmed"
)

// Request is what a region needs to begin a log-in.
type Request struct {
	Parameters map[string]string // of the start-up packet
	Writes     bool              // the session belongs where the leader is
	Early      bool              // the region does not lead yet, but will soon
	Shard      string            // whose leader that is
	Place      Place             // where the session belongs, as far as known
	Client     Client
}

// Attempt is a log-in at a region's server, of which the client has yet to prove that it
// knows the password.
type Attempt interface {
	Demand() Demand
	Verifier() pgwire.Verifier
	// Login opens the session. The attempt is then used up.
	Login(ctx context.Context, proof *Proof) (*Backend, error)
	Close()
}

// Conn carries a session's bytes to the server and back.
type Conn interface {
	io.ReadWriteCloser
}

// Backend is a session with a region's server.
type Backend struct {
	Conn     Conn
	Region   string
	Key      pgwire.CancelKey // by which the server cancels
	Place    Place            // where the session belongs; of one that writes
	Greeting []byte           // ParameterStatus and notices, of the server and of its region; see ClientGreeting

	Renumbered bool // types that the client was told of have other numbers here

	// The server's region gives these.

	Notices func(NoticeFunc) (detach func()) // see Attach
	Commits func(p []byte) bool              // see Unconfirmed; nil: none is
	Reuse   func()                           // keeps the session, which is as new, for another client; nil: none may have it

	detach func() // nil: nobody gets notices
}

// ownPrefix begins the names of the parameters in which a server's region talks to the client's gateway. PostgreSQL
// reports no custom setting by itself.
const ownPrefix = "quorate."

// ClientGreeting returns the greeting without these parameters. Poolers store all that they are told, and
// PgBouncer gives up a connection with a long one.
func (b *Backend) ClientGreeting() []byte {
	return pgwire.KeepMessages(b.Greeting, func(kind byte, body []byte) bool {
		return kind != pgwire.ParameterStatus || !bytes.HasPrefix(body, []byte(ownPrefix))
	})
}

// Attach has the notices of the server's region go to follow, until Detach or Close.
func (b *Backend) Attach(follow NoticeFunc) { b.detach = b.Notices(follow) }

// Detach ends Attach.
func (b *Backend) Detach() {
	if b.detach != nil {
		b.detach()
		b.detach = nil
	}
}

// Unconfirmed reports whether p, which was just read, may tell of a commit that no majority has.
func (b *Backend) Unconfirmed(p []byte) bool { return b.Commits != nil && b.Commits(p) }

// ReadUnconfirmed says whether a session may see early commits that can still be lost.
func ReadUnconfirmed(conn Conn, may bool) {
	if conn, ok := conn.(interface{ ReadUnconfirmed(bool) }); ok {
		conn.ReadUnconfirmed(may)
	}
}

// Demand has another region keep the next bytes from its server until its database shows all that was acknowledged before
// a time. That wait cannot be cancelled. Demand returns false for this region's server.
func (b *Backend) Demand(since time.Time) bool {
	conn, remote := b.Conn.(*remoteConn)
	if remote {
		conn.since.Store(&since)
	}
	return remote
}

// Close ends the session with the server.
func (b *Backend) Close() {
	if b.detach != nil {
		b.detach()
	}
	_, _ = b.Conn.Write(pgwire.Goodbye) // it may have ended
	b.Conn.Close()
}

// halfCloser is a connection that can say that nothing more will be written.
type halfCloser interface{ CloseWrite() error }

// CloseWrite says that the client sends nothing more, as its end of the connection would.
func CloseWrite(conn Conn) {
	if h, ok := conn.(halfCloser); ok && h.CloseWrite() == nil {
		return
	}
	conn.Close()
}
