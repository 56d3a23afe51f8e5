package gateway

import (
	"errors"
	"io"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

const (
	answerBytesMax = 256 << 20 // of all answers to one script
	ownStatement   = tracker.OwnStatement
)

// sqlState is an error of the server. Its text may quote a value, and is left out.
type sqlState string

func (s sqlState) Error() string { return "SQLSTATE " + string(s) }

func isSQLState(err error) bool {
	_, is := errors.AsType[sqlState](err)
	return is
}

// script is a list of statements that are run in one transaction, or none of them.
type script struct {
	messages []byte
	err      error

	syncs  int          // that end a transaction early
	failed map[int]bool // the transactions that send has seen fail, counted from 0

	described map[int][]byte // the last RowDescription of each transaction, without its header
	status    byte           // of the server, when send has returned
}

func (s *script) add(m pgproto3.FrontendMessage) {
	if s.err == nil {
		s.messages, s.err = m.Encode(s.messages)
	}
}

// sync ends the transaction. What follows runs even if that has failed.
func (s *script) sync() {
	s.add(&pgproto3.Sync{})
	s.add(&pgproto3.Close{ObjectType: 'P', Name: ownStatement}) // a failed transaction block keeps it
	s.syncs++
}

func (s *script) run(statement string, arguments ...string) {
	values := make([][]byte, len(arguments))
	for i, a := range arguments {
		values[i] = []byte(a)
	}
	s.add(&pgproto3.Close{ObjectType: 'S', Name: ownStatement})
	s.add(&pgproto3.Parse{Name: ownStatement, Query: statement})
	s.add(&pgproto3.Bind{DestinationPortal: ownStatement, PreparedStatement: ownStatement, Parameters: values})
	s.add(&pgproto3.Execute{Portal: ownStatement})
	s.add(&pgproto3.Close{ObjectType: 'P', Name: ownStatement})
}

// send runs the script. It returns the rows of all results, and the notifications and reports of
// settings that came meanwhile. An error of type sqlState says that the answer is complete.
func (s *script) send(conn io.ReadWriter) (rows [][]string, reported []byte, err error) {
	s.add(&pgproto3.Sync{})
	s.add(&pgproto3.Close{ObjectType: 'S', Name: ownStatement}) // after an error too
	s.add(&pgproto3.Sync{})
	if s.err != nil {
		return nil, nil, s.err
	}
	// A server whose answers nobody reads stops reading too.
	written := make(chan error, 1)
	go func() {
		_, err := conn.Write(s.messages)
		written <- err
	}()
	var failed error
	s.failed, s.described = map[int]bool{}, map[int][]byte{}
	for room, ready := answerBytesMax, 0; ready < s.syncs+2; {
		kind, body, err := pgwire.ReadMessage(conn, room)
		if err != nil {
			return nil, reported, err // the caller closes the connection, which ends the write
		}
		room -= pgwire.HeaderBytes + len(body)
		switch kind {
		case pgwire.ErrorResponse:
			failed, s.failed[ready] = sqlState(pgwire.ErrorCode(body)), true
		case pgwire.DataRow:
			row, err := pgwire.TextRow(body)
			if err != nil {
				return nil, nil, err
			}
			rows = append(rows, row)
		case pgwire.ParameterStatus, pgwire.Notification:
			reported = append(reported, pgwire.Frame(kind, body)...)
		case pgwire.RowDescription:
			s.described[ready] = body
		case pgwire.ReadyForQuery:
			if ready++; len(body) > 0 {
				s.status = body[0]
			}
		}
	}
	if err := <-written; err != nil {
		return nil, reported, err
	}
	return rows, reported, failed
}
