package credentials

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// refusalInterval is how often the same refusal is logged.
const refusalInterval = time.Minute

// ServerTransport returns the credentials of a gRPC server that is called by those who
// pass check. With plainToo it also takes calls without TLS.
func (k *Keeper) ServerTransport(check Check, plainToo bool, log *slog.Logger) credentials.TransportCredentials {
	config := k.Server(check)
	config.NextProtos = append([]string{compressedProtocol}, config.NextProtos...) // the first one that the client offers too
	return &serverTransport{TransportCredentials: credentials.NewTLS(config), plainToo: plainToo, refusals: &refusals{log: log}}
}

type serverTransport struct {
	credentials.TransportCredentials
	plainToo bool
	refusals *refusals
}

func (s *serverTransport) Clone() credentials.TransportCredentials {
	return &serverTransport{TransportCredentials: s.TransportCredentials.Clone(), plainToo: s.plainToo, refusals: s.refusals}
}

// ServerHandshake implements credentials.TransportCredentials. gRPC gives the
// connection a deadline before it.
func (s *serverTransport) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if s.plainToo {
		peeked, encrypted, err := peek(raw)
		if err != nil {
			return nil, nil, err
		}
		if raw = peeked; !encrypted {
			return insecure.NewCredentials().ServerHandshake(raw)
		}
	}
	conn, info, err := s.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		s.refusals.tell(slog.String("from", raw.RemoteAddr().String()), err)
		return nil, nil, err
	}
	Proved(raw)
	if compressed(info) {
		plain, err := newDecompressor(conn)
		if err != nil {
			conn.Close()
			return nil, nil, err
		}
		conn = plain
	}
	return conn, info, nil
}

// refusals logs why connections were refused, the same reason once a minute.
type refusals struct {
	log *slog.Logger

	mu    sync.Mutex
	last  string
	until time.Time
}

func (r *refusals) tell(where slog.Attr, err error) {
	if errors.Is(err, io.EOF) {
		return // a probe of the port, or a caller that gave up
	}
	now := time.Now()
	r.mu.Lock()
	news := err.Error() != r.last || now.After(r.until)
	if news {
		r.last, r.until = err.Error(), now.Add(refusalInterval)
	}
	r.mu.Unlock()
	if news {
		r.log.Warn("connection refused: TLS handshake failed", where, "err", err)
	}
}

// peek reads the first byte of a connection, which tells whether TLS begins there, and
// returns a connection on which it is still to be read.
func peek(raw net.Conn) (conn net.Conn, encrypted bool, err error) {
	first := make([]byte, 1)
	if _, err := io.ReadFull(raw, first); err != nil {
		return nil, false, err
	}
	return PutBack(raw, first), first[0] == tlsRecord, nil
}

// PutBack returns a connection on which bytes that were read from conn are still to be
// read.
func PutBack(conn net.Conn, read []byte) net.Conn { return &peekedConn{Conn: conn, first: read} }

// Local reports whether an address is this machine's own, where nobody else listens.
func Local(address net.Addr) bool {
	tcp, ok := address.(*net.TCPAddr)
	return !ok || tcp.IP.IsLoopback()
}

type peekedConn struct {
	net.Conn
	first []byte // read from Conn and not yet by the caller
}

func (p *peekedConn) Read(b []byte) (int, error) {
	if len(p.first) > 0 {
		n := copy(b, p.first)
		p.first = p.first[n:]
		return n, nil
	}
	return p.Conn.Read(b)
}

// ClientTransport returns the credentials of gRPC clients that call servers which pass
// check. With plainToo they go without TLS where the server does not speak it.
func (k *Keeper) ClientTransport(check Check, plainToo bool) credentials.TransportCredentials {
	return k.client(check, plainToo, "h2") // a gRPC server refuses clients that offer nothing
}

func (k *Keeper) client(check Check, plainToo bool, protocols ...string) credentials.TransportCredentials {
	config := k.Client(check)
	config.NextProtos = protocols
	c := credentials.NewTLS(config)
	if !plainToo {
		return c
	}
	return &eitherTransport{TransportCredentials: c, config: config}
}

type eitherTransport struct {
	credentials.TransportCredentials
	config *tls.Config
}

func (e *eitherTransport) Clone() credentials.TransportCredentials {
	return &eitherTransport{TransportCredentials: e.TransportCredentials.Clone(), config: e.config}
}

// ClientHandshake implements credentials.TransportCredentials.
func (e *eitherTransport) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if speaksTLS(ctx, e.config, raw.RemoteAddr()) {
		return e.TransportCredentials.ClientHandshake(ctx, authority, raw)
	}
	return insecure.NewCredentials().ClientHandshake(ctx, authority, raw)
}

// speaksTLS asks a server by a connection of its own, for one on which a handshake
// failed is of no use any more. Only an answer that is not TLS means no.
func speaksTLS(ctx context.Context, config *tls.Config, address net.Addr) bool {
	dialer := tls.Dialer{Config: config}
	conn, err := dialer.DialContext(ctx, address.Network(), address.String())
	if err == nil {
		conn.Close()
		return true
	}
	_, plain := errors.AsType[tls.RecordHeaderError](err)
	return !plain
}
