package pgsession

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"
)

// Check decides whether a new session may take the place of an earlier one.
type Check func(context.Context, *pgconn.PgConn) error

// Lost reports whether err says that the server has ended a session which had begun, as pg_terminate_backend does.
// The server itself may go on. A refused login and a statement that its caller has given up do not count.
func Lost(err error) bool {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return strings.HasPrefix(pg.Code, "57P0") && pg.Code != CodeCannotConnectNow
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Op != "dial" && !op.Timeout()
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, pgconn.ErrConnClosed)
}

// CodeCannotConnectNow is the SQLSTATE of a server that is starting, recovering or shutting down.
const CodeCannotConnectNow = "57P03"

// Ended reports whether a session that runs no statement is over, without a round trip. A server sends nothing to
// such a session but the reason for its end, unless the session listens for notifications.
func Ended(conn *pgconn.PgConn) (ended bool) {
	if conn.IsClosed() {
		return true
	}
	socket := conn.Conn()
	if encrypted, ok := socket.(*tls.Conn); ok {
		socket = encrypted.NetConn()
	}
	file, ok := socket.(syscall.Conn)
	if !ok {
		return false // the next statement finds out
	}
	raw, err := file.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			var next [1]byte
			_, _, err := syscall.Recvfrom(int(fd), next[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
			ended = err != syscall.EAGAIN && err != syscall.EINTR
		})
	}
	return ended || err != nil
}
