// Package balancer takes a client's address from the PROXY header of a load balancer that is listed in
// gateway.proxy_protocol_from. Connections from other addresses never get here, so their headers are invalid packets.
//
// A listed balancer must name a client. Otherwise its clients would pass for the balancer's own machine.
package balancer

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"

	"github.com/pires/go-proxyproto"

	"quorate/sidecar/host/credentials"
)

// List is the networks of the balancers.
type List []netip.Prefix

// Has reports whether a connection from this address comes from a balancer.
func (l List) Has(peer net.Addr) bool {
	tcp, ok := peer.(*net.TCPAddr)
	return ok && slices.ContainsFunc(l, func(network netip.Prefix) bool { return network.Contains(tcp.AddrPort().Addr().Unmap().WithZone("")) })
}

// ErrNoClient means that a balancer has sent something, but no header with a client's address.
var ErrNoClient = errors.New("no PROXY header with the address of a TCP client")

// ReadHeader reads a header of version 1 or 2, and returns the connection with the client as its RemoteAddr.
// It returns io.EOF for a health check, which sends nothing or a header without a client. The caller sets the deadline.
func ReadHeader(conn net.Conn) (net.Conn, error) {
	reader := bufio.NewReaderSize(conn, 256)
	if _, err := reader.Peek(1); err != nil {
		return nil, err
	}
	header, err := proxyproto.Read(reader)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoClient, err)
	}
	if header.Command.IsLocal() {
		return nil, io.EOF
	}
	client, _, ok := header.TCPAddrs()
	if !ok {
		return nil, ErrNoClient
	}
	following, _ := reader.Peek(reader.Buffered()) // it cannot fail
	return forwarded{credentials.PutBack(conn, following), client}, nil
}

type forwarded struct {
	net.Conn
	client net.Addr
}

// RemoteAddr implements net.Conn.
func (f forwarded) RemoteAddr() net.Addr { return f.client }
