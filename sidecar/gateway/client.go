package gateway

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// startupWithin is how long a client may take up to its start-up packet, and again to
	// prove that it knows the password. Where a thousand begin at once, it may have to wait for
	// a processor of its own machine.
	startupWithin = 30 * time.Second
	tlsRecord     = 22 // the first byte of a TLS handshake
	alpn          = "postgresql"
)

// client is a connection whose start-up packet has been read.
type client struct {
	raw     net.Conn // as accepted
	conn    net.Conn // raw, or TLS on it
	binding []byte   // see pgwire.ChannelBinding
	packet  *pgwire.Packet
	proved  func()               // is called when the client has proved its password
	watch   func() (stop func()) // ends the login if the client leaves before stop is called

	forwarded bool // by a load balancer, so even a loopback address may be that of another machine
}

func (c *client) send(messages ...pgproto3.BackendMessage) error {
	var b []byte
	for _, m := range messages {
		var err error
		if b, err = m.Encode(b); err != nil {
			return err
		}
	}
	_, err := c.conn.Write(b)
	return err
}

// refuse tells the client why there will be no session.
func (c *client) refuse(r *refusal.Error) {
	_ = c.conn.SetWriteDeadline(time.Now().Add(farewellWithin))
	_, _ = c.conn.Write(r.Encode())
}

// readStartup reads up to the start-up packet, and encrypts the connection if the client asks.
func (g *Gateway) readStartup(raw net.Conn) (*client, error) {
	_ = raw.SetDeadline(time.Now().Add(startupWithin))
	c := &client{raw: raw, conn: raw}
	begun := true
	for mayTLS, mayGSS := true, true; ; {
		var first [1]byte
		if _, err := io.ReadFull(c.conn, first[:]); err != nil {
			return c, err
		}
		if begun && first[0] == tlsRecord && g.cfg.Keeper != nil {
			if err := g.encrypt(c, credentials.PutBack(raw, first[:]), true); err != nil {
				return c, err
			}
			begun, mayTLS, mayGSS = false, false, false
			continue
		}
		begun = false
		p, err := pgwire.ReadPacket(c.conn, first[:])
		switch {
		case err != nil:
			return c, err
		case p.Code == pgwire.CodeSSL && mayTLS:
			mayTLS = false
			if g.cfg.Keeper == nil {
				_, err = raw.Write([]byte{'N'})
			} else if _, err = raw.Write([]byte{'S'}); err == nil {
				mayGSS = false
				err = g.encrypt(c, raw, false)
			}
		case p.Code == pgwire.CodeGSS && mayGSS:
			mayGSS = false
			_, err = raw.Write([]byte{'N'})
		default:
			c.packet = p
			return c, nil
		}
		if err != nil {
			return c, err
		}
	}
}

// encrypt makes the connection one over TLS.
func (g *Gateway) encrypt(c *client, raw net.Conn, direct bool) error {
	var shown *x509.Certificate
	config := g.cfg.Keeper.Anyone(func(cert *x509.Certificate) { shown = cert })
	config.NextProtos = []string{alpn}
	if g.cfg.Region.Current().EnforcePgHBA {
		config.ClientAuth = tls.RequestClientCert // the region that serves the session verifies it
		config.ClientCAs = g.acceptableAuthorities()
	}
	conn := tls.Server(raw, config)
	if err := conn.Handshake(); err != nil {
		return err
	}
	if direct && conn.ConnectionState().NegotiatedProtocol != alpn {
		return errors.New("direct TLS without ALPN")
	}
	c.conn, c.binding = wholeRecords{conn}, pgwire.ChannelBinding(shown)
	return nil
}

// wholeRecords is a connection that ends at once when it could not send all. TLS would send its
// goodbye within the record that has begun, and the client would take that for an attack.
type wholeRecords struct{ *tls.Conn }

func (c wholeRecords) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil {
		c.NetConn().Close()
	}
	return n, err
}

// negotiate checks the protocol version, and tells the client what it cannot have.
func (c *client) negotiate() error {
	p := c.packet
	if p.Major() != pgwire.MajorVersion {
		return refusal.New(refusal.CodeNotSupported, "unsupported frontend protocol %d.%d: the gateway supports 3.0 to 3.%d", p.Major(), p.Minor(), pgwire.NewestMinor)
	}
	if p.Minor() > pgwire.NewestMinor || len(p.Options) > 0 {
		return c.send(&pgproto3.NegotiateProtocolVersion{NewestMinorProtocol: pgwire.MajorVersion<<16 | min(pgwire.NewestMinor, p.Minor()), UnrecognizedOptions: p.Options})
	}
	return nil
}

// authenticate makes the client prove that it knows the password of its role, and
// returns the key that proves it.
func (c *client) authenticate(a routing.Attempt) (clientKey []byte, err error) {
	e := pgwire.NewSCRAMServer(a.Verifier(), c.binding)
	if err := c.send(&pgproto3.AuthenticationSASL{AuthMechanisms: e.Mechanisms()}); err != nil {
		return nil, err
	}
	body, err := c.answer()
	if err != nil {
		return nil, err
	}
	var initial pgproto3.SASLInitialResponse
	if err := initial.Decode(body); err != nil {
		return nil, refusal.New(refusal.CodeProtocol, "malformed SASL message")
	}
	challenge, err := e.First(initial.AuthMechanism, initial.Data)
	if err != nil {
		return nil, c.failed(err)
	}
	if err := c.send(&pgproto3.AuthenticationSASLContinue{Data: challenge}); err != nil {
		return nil, err
	}
	if body, err = c.answer(); err != nil {
		return nil, err
	}
	answer, clientKey, err := e.Final(body)
	if err != nil {
		return nil, c.failed(err)
	}
	return clientKey, c.send(&pgproto3.AuthenticationSASLFinal{Data: answer})
}

// answer reads one message of the exchange.
func (c *client) answer() ([]byte, error) {
	kind, body, err := pgwire.ReadMessage(c.conn, pgwire.SASLBytesMax)
	if errors.Is(err, pgwire.ErrMalformed) || err == nil && kind != 'p' {
		return nil, refusal.New(refusal.CodeProtocol, "expected SASL response, got message type %d", kind)
	}
	return body, err
}

// failed is the same whatever the reason, and so is its hint: a stranger must not learn
// which roles exist.
func (c *client) failed(err error) error {
	switch {
	case errors.Is(err, pgwire.ErrExchange):
		return refusal.New(refusal.CodeProtocol, "%v", err)
	case errors.Is(err, pgwire.ErrBinding):
		return refusal.New(refusal.CodeNotAuthorized, "%v", err)
	}
	r := refusal.New(refusal.CodePassword, "password authentication failed for user %q", c.packet.Parameters["user"])
	r.Hint = "Through the gateway a role needs a password stored as SCRAM-SHA-256, even where pg_hba.conf asks for none."
	return r
}

// welcome tells the client that its session is open.
func (c *client) welcome(s *session) error {
	_ = c.raw.SetWriteDeadline(time.Now().Add(farewellWithin))
	greeting, err := (&pgproto3.AuthenticationOk{}).Encode(nil)
	greeting = append(greeting, s.backend.ClientGreeting()...)
	s.backend.Greeting = nil
	if err == nil {
		greeting, err = (&pgproto3.BackendKeyData{ProcessID: s.key.Process, SecretKey: []byte(s.key.Secret)}).Encode(greeting)
	}
	if err == nil {
		greeting, err = (&pgproto3.ReadyForQuery{TxStatus: 'I'}).Encode(greeting)
	}
	if err == nil {
		_, err = c.conn.Write(greeting)
	}
	return err
}

// authorityBytesMax is what the names of the CAs may take in a handshake, whose field for them holds less than 64 KiB.
const authorityBytesMax = 60 << 10

// acceptableAuthorities returns the CAs that the handshake names, as a server's does. Some drivers choose their certificate
// by them, or withhold it. Which region will serve the client is not known yet, so they are those of all regions.
// The pool has only their names, and verifies nothing. Without any, a client may send every certificate.
func (g *Gateway) acceptableAuthorities() *x509.CertPool {
	names := g.local.Authorities()
	if g.cfg.Authorities != nil {
		names = slices.Concat(names, g.cfg.Authorities())
	}
	pool, size, named := x509.NewCertPool(), 0, map[string]bool{}
	for _, name := range names {
		if !named[string(name)] {
			named[string(name)], size = true, size+2+len(name)
			pool.AddCert(&x509.Certificate{Raw: name, RawSubject: name})
		}
	}
	if size == 0 || size > authorityBytesMax {
		return nil
	}
	return pool
}

// origin returns what the region that serves a client has to know of its connection.
func (g *Gateway) origin(c *client) routing.Client {
	from := routing.Client{Gateway: g.cfg.Region.Region}
	if tcp, is := c.raw.RemoteAddr().(*net.TCPAddr); is {
		from.Address = netip.AddrPortFrom(tcp.AddrPort().Addr().Unmap(), tcp.AddrPort().Port())
	}
	if encrypted, is := c.conn.(wholeRecords); is {
		from.TLS = true
		for _, certificate := range encrypted.ConnectionState().PeerCertificates {
			from.Certificates = append(from.Certificates, certificate.Raw)
		}
	}
	return from
}

// prove asks the client for what the region demands.
func (c *client) prove(a routing.Attempt) (*routing.Proof, error) {
	if a.Demand() == routing.DemandSCRAM {
		key, err := c.authenticate(a)
		return &routing.Proof{Key: key}, err
	}
	proof := &routing.Proof{Key: make([]byte, sha256.Size)}
	_, _ = rand.Read(proof.Key) // never fails
	if a.Demand() == routing.DemandNothing {
		return proof, nil
	}
	if _, encrypted := c.conn.(wholeRecords); !encrypted || a.Demand() != routing.DemandPassword {
		return nil, refusal.New(refusal.CodeNotAuthorized, "the gateway cannot use the method of authentication that the server's region demands")
	}
	if err := c.send(&pgproto3.AuthenticationCleartextPassword{}); err != nil {
		return nil, err
	}
	body, err := c.answer()
	if err != nil {
		return nil, err
	}
	password, rest, ended := bytes.Cut(body, []byte{0})
	switch {
	case !ended || len(rest) > 0:
		return nil, refusal.New(refusal.CodeProtocol, "invalid password packet size")
	case len(password) == 0:
		return nil, refusal.New(refusal.CodePassword, "empty password returned by client")
	}
	proof.Password = password
	return proof, nil
}
