package pools

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// tap passes one client's connections on to the gateway, and follows the sessions in them. It declines
// encryption, and changes nothing else.
type tap struct {
	address string

	mu       sync.Mutex
	sessions []*session
	current  *session // current has run the client's last command.
}

// session is what the tap has seen of one connection. The tap's mutex guards it.
type session struct {
	ready     bool // ready is true once the log-in is complete.
	used      bool // used is false for a spare session of a pool.
	warmth    int  // warmth counts the statements of the warm-up.
	inBlock   bool
	asked     bool // asked is true while a request has no complete answer.
	survived  int  // survived counts the errors 40001 that have left the session open.
	lastError *pgproto3.ErrorResponse
	closedBy  side
}

type side int

const (
	nobody side = iota
	theClient
	theGateway
)

func startTap(t *testing.T, gateway string) *tap {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &tap{address: listener.Addr().String()}
	var running sync.WaitGroup
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { p.serve(t, client, gateway) })
		}
	})
	t.Cleanup(func() { // The client has ended by then.
		listener.Close()
		running.Wait()
	})
	return p
}

func (p *tap) serve(t *testing.T, client net.Conn, gateway string) {
	defer client.Close()
	const sslRequest, gssRequest = 80877103, 80877104
	startup, err := readMessage(client, 0)
	for ; err == nil; startup, err = readMessage(client, 0) {
		if code := binary.BigEndian.Uint32(startup[4:]); code != sslRequest && code != gssRequest {
			break
		}
		_, _ = client.Write([]byte{'N'}) // The next read reports a broken connection.
	}
	if err != nil {
		return
	}
	server, err := net.Dial("tcp", gateway)
	if err == nil {
		defer server.Close()
		_, err = server.Write(startup)
	}
	if err != nil {
		t.Errorf("reach the gateway: %v", err)
		return
	}
	s := &session{}
	p.mu.Lock()
	p.sessions = append(p.sessions, s)
	p.mu.Unlock()
	var directions sync.WaitGroup
	directions.Go(func() { p.relay(s, theClient, client, server, s.request) })
	p.relay(s, theGateway, server, client, func(message []byte) { p.answer(s, message) })
	directions.Wait()
}

// relay copies messages until their sender closes the connection. It goes on reading after a failed write,
// so that no last message is missed.
func (p *tap) relay(s *session, sender side, from, to net.Conn, see func(message []byte)) {
	in, out := bufio.NewReader(from), bufio.NewWriter(to)
	for {
		message, err := readMessage(in, 1)
		p.mu.Lock()
		if err == nil {
			see(message)
		} else {
			s.close(sender)
		}
		p.mu.Unlock()
		_, _ = out.Write(message)
		if in.Buffered() == 0 || err != nil {
			_ = out.Flush()
		}
		if err != nil {
			_ = to.(*net.TCPConn).CloseWrite()
			return
		}
	}
}

// readMessage reads a message whose length follows kindBytes bytes.
func readMessage(from io.Reader, kindBytes int) ([]byte, error) {
	message := make([]byte, kindBytes+4)
	if _, err := io.ReadFull(from, message); err != nil {
		return nil, err
	}
	message = append(message, make([]byte, binary.BigEndian.Uint32(message[kindBytes:])-4)...)
	if _, err := io.ReadFull(from, message[kindBytes+4:]); err != nil {
		return nil, err
	}
	return message, nil
}

func (s *session) close(by side) {
	if s.closedBy == nobody {
		s.closedBy = by
	}
}

func (s *session) request(message []byte) {
	if message[0] == 'X' {
		s.close(theClient)
	}
	s.asked = true
}

func (p *tap) answer(s *session, message []byte) {
	switch body := message[5:]; message[0] {
	case 'Z':
		if s.lastError != nil && s.lastError.Code == "40001" {
			s.survived++
		}
		s.ready, s.asked, s.inBlock, s.lastError = true, false, body[0] != 'I', nil
	case 'C':
		warms := bytes.HasPrefix(body, []byte("SELECT 0\x00"))
		if warms {
			s.warmth++
		}
		if warms || bytes.HasPrefix(body, []byte("INSERT ")) {
			s.used, p.current = true, s
		}
	case 'E':
		s.lastError = &pgproto3.ErrorResponse{}
		if err := s.lastError.Decode(body); err != nil {
			s.lastError.Message = err.Error()
		}
		if s.lastError.Severity == "FATAL" {
			s.close(theGateway)
		}
	}
}

// warmth returns how many statements of the warm-up the session in use has run, or 0 if it has ended.
func (p *tap) warmth() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current == nil || p.current.closedBy != nobody {
		return 0
	}
	return p.current.warmth
}

// seen returns copies of the sessions that have logged in.
func (p *tap) seen() (all []session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.sessions {
		if s.ready {
			all = append(all, *s)
		}
	}
	return all
}

// notCommitted is in the message of an error that ends a session with its transaction.
const notCommitted = "the leader has changed; the transaction was not committed"

// lostTransaction reports whether the session was ended for a transaction that it had open.
func (s session) lostTransaction() bool {
	return s.lastError != nil && strings.HasPrefix(s.lastError.Code, "08") && strings.HasSuffix(s.lastError.Message, notCommitted) && (s.inBlock || s.asked)
}

var particulars = regexp.MustCompile(`\br\d(:\w+)*`)

// reason returns the error that has ended the session, without names of regions and ids of transactions.
func (s session) reason() string {
	e := s.lastError
	if e == nil {
		return "the connection was closed without an error"
	}
	return particulars.ReplaceAllString(strings.Join([]string{e.Code, e.Message, e.Detail, e.Hint}, " | "), "…")
}
