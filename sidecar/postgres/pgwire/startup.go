package pgwire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
)

// packetMax is the longest first packet, as in PostgreSQL.
const packetMax = 10_000

// Codes that a client sends instead of a protocol version.
const (
	CodeCancel = 1234<<16 | 5678
	CodeSSL    = 1234<<16 | 5679
	CodeGSS    = 1234<<16 | 5680
)

// Protocol versions. The secret for cancelling is longer from 3.2 on.
const (
	MajorVersion   = 3
	NewestMinor    = 2
	LongKeyMinor   = 2
	optionPrefix   = "_pq_."
	cancelKeyBytes = 256 // at most
)

// Packet is the first one of a connection, or what follows the answer to a request for
// encryption.
type Packet struct {
	Code       uint32 // of a request, or the protocol version
	Cancel     CancelKey
	Parameters map[string]string // of a start-up; without options of the protocol
	Options    []string          // options of the protocol, of which none is known
}

// Major returns the major protocol version of a start-up packet.
func (p *Packet) Major() uint32 { return p.Code >> 16 }

// Minor returns the minor protocol version of a start-up packet.
func (p *Packet) Minor() uint32 { return p.Code & 0xffff }

// ErrPacket is the error for a first packet that breaks the protocol.
var ErrPacket = errors.New("invalid start-up packet")

// ReadPacket reads a packet whose first bytes were read already, and nothing after it.
func ReadPacket(r io.Reader, begun []byte) (*Packet, error) {
	header := [4]byte{}
	n := copy(header[:], begun)
	if _, err := io.ReadFull(r, header[n:]); err != nil {
		return nil, err
	}
	length := binary.BigEndian.Uint32(header[:])
	if length < 8 || length > packetMax {
		return nil, fmt.Errorf("%w: length %d", ErrPacket, length)
	}
	body := make([]byte, length-4)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, err
	}
	return parsePacket(body)
}

// parsePacket parses a packet without its length.
func parsePacket(b []byte) (*Packet, error) {
	if len(b) < 4 {
		return nil, fmt.Errorf("%w: too short", ErrPacket)
	}
	p := &Packet{Code: binary.BigEndian.Uint32(b)}
	b = b[4:]
	switch {
	case p.Code == CodeSSL || p.Code == CodeGSS:
		if len(b) != 0 {
			return nil, fmt.Errorf("%w: a request for encryption is too long", ErrPacket)
		}
		return p, nil
	case p.Code == CodeCancel:
		if len(b) < 8 || len(b) > 4+cancelKeyBytes {
			return nil, fmt.Errorf("%w: length of a request to cancel", ErrPacket)
		}
		p.Cancel = CancelKey{Process: binary.BigEndian.Uint32(b), Secret: string(b[4:])}
		return p, nil
	case p.Major() != MajorVersion:
		return p, nil // the caller refuses it
	}
	p.Parameters = map[string]string{}
	for {
		name, rest, ok := bytes.Cut(b, []byte{0})
		if !ok {
			return nil, fmt.Errorf("%w: no terminator", ErrPacket)
		}
		if len(name) == 0 {
			if len(rest) != 0 {
				return nil, fmt.Errorf("%w: bytes after the terminator", ErrPacket)
			}
			return p, nil
		}
		value, rest, ok := bytes.Cut(rest, []byte{0})
		if !ok {
			return nil, fmt.Errorf("%w: a parameter without a value", ErrPacket)
		}
		if strings.HasPrefix(string(name), optionPrefix) {
			p.Options = append(p.Options, string(name))
		} else {
			p.Parameters[string(name)] = string(value)
		}
		b = rest
	}
}

// CancelKey is what a client sends to cancel what its session runs.
type CancelKey struct {
	Process uint32
	Secret  string
}
