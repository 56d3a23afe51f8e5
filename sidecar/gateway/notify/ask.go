package notify

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// The server sends its whole queue of notifications before it answers a query, and that may be gigabytes. The driver
// would keep them all until the answer. So a source reads the answer itself, and sends the notifications on in batches.
// While it does that, the rest stays in the server's queue, which is on disk.

const (
	// heldBytesMax bounds a batch. notificationBytes is what a notification takes beside its texts.
	heldBytesMax      = 1 << 20
	notificationBytes = 64
)

// ask runs commands, and returns when all notifications that the server has sent before its answer are sent on.
func (s *source) ask(ctx context.Context, commands string) error {
	// The server reads no query while it waits to send notifications, so the query must not keep them from being read.
	query, err := (&pgproto3.Query{String: commands}).Encode(nil)
	if err != nil {
		return err
	}
	socket, written := s.conn.PgConn().Conn(), make(chan struct{})
	go func() {
		defer close(written)
		if _, err := socket.Write(query); err != nil {
			socket.Close() // which the reader reports
		}
	}()
	if err = s.readAnswer(ctx); err != nil {
		socket.Close()
	}
	<-written
	return err
}

func (s *source) readAnswer(ctx context.Context) error {
	over, end := context.WithCancel(ctx)
	end()
	for {
		message, err := s.conn.PgConn().ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		switch m := message.(type) {
		case *pgproto3.ErrorResponse:
			return pgconn.ErrorResponseToPgError(m)
		case *pgproto3.ReadyForQuery:
			return s.sendHeld(ctx)
		case *pgproto3.NotificationResponse:
			n, _ := s.conn.WaitForNotification(over) // the driver has kept it
			if s.hold(n); s.heldBytes < heldBytesMax {
				continue
			}
			if err := s.sendHeld(ctx); err != nil {
				return err
			}
		}
	}
}

func (s *source) hold(n *pgconn.Notification) {
	s.held, s.heldBytes = append(s.held, n), s.heldBytes+len(n.Channel)+len(n.Payload)+notificationBytes
}

// sendHeld sends the batch when its commits cannot be lost any more.
func (s *source) sendHeld(ctx context.Context) error {
	batch := s.held
	s.held, s.heldBytes = nil, 0
	if len(batch) > 0 && s.early.Due() {
		if err := s.early.Await(ctx); err != nil {
			s.hub.noteDropped()
			return fmt.Errorf("wait until commits are effective: %w", err)
		}
	}
	for _, n := range batch {
		if err := s.send(n); err != nil {
			return err
		}
	}
	return nil
}
