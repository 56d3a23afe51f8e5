package gateway

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"net"
	"net/netip"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
)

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
