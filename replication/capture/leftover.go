package capture

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// KeepConnection makes Run leave the connection open. The caller must call LeftOver when Run has returned.
func (s *Stream) KeepConnection() { s.kept.Store(true) }

// LeftOver ends the streaming on a kept connection, and returns that connection when it is ready for a command.
func (s *Stream) LeftOver(ctx context.Context) (_ *pgconn.PgConn, err error) {
	defer context.AfterFunc(ctx, func() { s.conn.Close() })()
	s.socket.waits = nil
	if err = s.conn.SetDeadline(time.Time{}); err == nil {
		s.frontend.Send(&pgproto3.CopyDone{})
		err = s.frontend.Flush()
	}
	for err == nil {
		var message pgproto3.BackendMessage
		message, err = s.frontend.Receive()
		if _, ready := message.(*pgproto3.ReadyForQuery); ready {
			return pgconn.Construct(s.hijacked)
		}
	}
	s.conn.Close()
	return nil, fmt.Errorf("capture: end the stream: %w", err)
}
