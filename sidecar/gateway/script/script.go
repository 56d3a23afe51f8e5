// Package script runs the gateway's own statements in a client's server session, and leaves the client's
// statements and portals as they are.
package script

import (
	"errors"
	"io"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

const (
	answerBytesMax = 256 << 20 // of all answers to one script
	ownStatement   = tracker.OwnStatement
)

// SQLState is an error of the server. Its text may quote a value, and is left out.
type SQLState string

// Error implements error.
func (s SQLState) Error() string { return "SQLSTATE " + string(s) }

// IsSQLState reports whether err is an error of the server.
func IsSQLState(err error) bool {
	_, is := errors.AsType[SQLState](err)
	return is
}

// Script is a list of statements that are run in one transaction, or none of them.
type Script struct {
	Messages []byte // encoded
	err      error

	syncs  int          // that end a transaction early
	Failed map[int]bool // the transactions that Send has seen fail, counted from 0

	Described map[int][]byte // the last RowDescription of each transaction, without its header
	Status    byte           // of the server, when Send has returned
}

// Add appends a message.
func (s *Script) Add(m pgproto3.FrontendMessage) {
	if s.err == nil {
		s.Messages, s.err = m.Encode(s.Messages)
	}
}

// Sync ends the transaction. What follows runs even if that has failed.
func (s *Script) Sync() {
	s.Add(&pgproto3.Sync{})
	s.Add(&pgproto3.Close{ObjectType: 'P', Name: ownStatement}) // a failed transaction block keeps it
	s.syncs++
}

// Run appends a statement, with its arguments as text.
func (s *Script) Run(statement string, arguments ...string) {
	values := make([][]byte, len(arguments))
	for i, a := range arguments {
		values[i] = []byte(a)
	}
	s.Add(&pgproto3.Close{ObjectType: 'S', Name: ownStatement})
	s.Add(&pgproto3.Parse{Name: ownStatement, Query: statement})
	s.Add(&pgproto3.Bind{DestinationPortal: ownStatement, PreparedStatement: ownStatement, Parameters: values})
	s.Add(&pgproto3.Execute{Portal: ownStatement})
	s.Add(&pgproto3.Close{ObjectType: 'P', Name: ownStatement})
}

// Send runs the script. It returns the rows of all results, and the notifications and reports of
// settings that came meanwhile. An error of type SQLState says that the answer is complete.
func (s *Script) Send(conn io.ReadWriter) (rows [][]string, reported []byte, err error) {
	s.Add(&pgproto3.Sync{})
	s.Add(&pgproto3.Close{ObjectType: 'S', Name: ownStatement}) // after an error too
	s.Add(&pgproto3.Sync{})
	return s.exchange(conn, s.syncs+2)
}

// RunOne sends a script of one statement.
func RunOne(conn io.ReadWriter, statement string) (rows [][]string, reported []byte, err error) {
	var s Script
	s.Run(statement)
	return s.Send(conn)
}

// Query is RunOne for a replication connection, which has no extended protocol. Any other session would lose its unnamed statement.
func Query(conn io.ReadWriter, statement string) (rows [][]string, reported []byte, err error) {
	var s Script
	s.Add(&pgproto3.Query{String: statement})
	return s.exchange(conn, 1)
}

// exchange writes the messages, and reads until ReadyForQuery has come so many times.
func (s *Script) exchange(conn io.ReadWriter, readies int) (rows [][]string, reported []byte, err error) {
	if s.err != nil {
		return nil, nil, s.err
	}
	// A server whose answers nobody reads stops reading too.
	written := make(chan error, 1)
	go func() {
		_, err := conn.Write(s.Messages)
		written <- err
	}()
	var failed error
	s.Failed, s.Described = map[int]bool{}, map[int][]byte{}
	for room, ready := answerBytesMax, 0; ready < readies; {
		kind, body, err := pgwire.ReadMessage(conn, room)
		if err != nil {
			return nil, reported, err // the write may go on beside the caller's last one, until the caller closes the connection
		}
		room -= pgwire.HeaderBytes + len(body)
		switch kind {
		case pgwire.ErrorResponse:
			failed, s.Failed[ready] = SQLState(pgwire.ErrorCode(body)), true
		case pgwire.DataRow:
			row, err := pgwire.TextRow(body)
			if err != nil {
				return nil, nil, err
			}
			rows = append(rows, row)
		case pgwire.ParameterStatus, pgwire.Notification:
			reported = append(reported, pgwire.Frame(kind, body)...)
		case pgwire.RowDescription:
			s.Described[ready] = body
		case pgwire.ReadyForQuery:
			if ready++; len(body) > 0 {
				s.Status = body[0]
			}
		}
	}
	if err := <-written; err != nil {
		return nil, reported, err
	}
	return rows, reported, failed
}
