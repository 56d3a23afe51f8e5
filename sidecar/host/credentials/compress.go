package credentials

import (
	"context"
	"net"
	"sync"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc/credentials"
)

// compressedProtocol is HTTP/2 as the protocol of a connection whose caller compresses
// what it sends, as one zstd stream. What the server sends is as always: between replicas
// these are short answers. The caller offers it, so a server that does not know it goes on
// without.
const compressedProtocol = "quorate-h2-zstd"

const (
	// compressWindow is how far back a repetition is found, and what each end of a
	// connection remembers.
	compressWindow = 256 << 10
	// compressWindowMax is accepted from others.
	compressWindowMax = 8 << 20
)

// Compressed returns credentials for connections that are compressed where the server can
// do that too. when decides by the server's address.
func (k *Keeper) Compressed(check Check, plainToo bool, when func(net.Addr) bool) credentials.TransportCredentials {
	return &compressing{TransportCredentials: k.ClientTransport(check, plainToo), offering: k.client(check, plainToo, compressedProtocol, "h2"), when: when}
}

type compressing struct {
	credentials.TransportCredentials
	offering credentials.TransportCredentials
	when     func(net.Addr) bool
}

func (c *compressing) Clone() credentials.TransportCredentials {
	return &compressing{TransportCredentials: c.TransportCredentials.Clone(), offering: c.offering.Clone(), when: c.when}
}

// ClientHandshake implements credentials.TransportCredentials.
func (c *compressing) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if !c.when(raw.RemoteAddr()) {
		return c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	}
	conn, info, err := c.offering.ClientHandshake(ctx, authority, raw)
	if err != nil || !compressed(info) {
		return conn, info, err
	}
	to, err := zstd.NewWriter(conn, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(compressWindow),
		zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false),
		zstd.WithAllLitEntropyCompression(true)) // a bytea travels as hexadecimal text, which has no repetitions
	if err != nil {
		conn.Close()
		return nil, nil, err
	}
	return &compressor{Conn: conn, to: to}, info, nil
}

// compressed reports whether the two sides agreed on it.
func compressed(info credentials.AuthInfo) bool {
	t, ok := info.(credentials.TLSInfo)
	return ok && t.State.NegotiatedProtocol == compressedProtocol
}

// compressor is the caller's end.
type compressor struct {
	net.Conn
	mu sync.Mutex
	to *zstd.Encoder
}

// Write sends all of b at once: the other end can read it without what follows.
func (c *compressor) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n, err := c.to.Write(b)
	if err == nil {
		err = c.to.Flush()
	}
	return n, err
}

// decompressor is the server's end.
type decompressor struct {
	net.Conn
	mu   sync.Mutex // held by Read, and to free the decoder
	from *zstd.Decoder
}

func newDecompressor(conn net.Conn) (*decompressor, error) {
	from, err := zstd.NewReader(conn, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(compressWindowMax))
	return &decompressor{Conn: conn, from: from}, err
}

// Read implements net.Conn.
func (d *decompressor) Read(b []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.from == nil {
		return 0, net.ErrClosed
	}
	return d.from.Read(b)
}

// Close implements net.Conn.
func (d *decompressor) Close() error {
	err := d.Conn.Close() // ends a Read
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.from != nil {
		d.from.Close()
		d.from = nil
	}
	return err
}
