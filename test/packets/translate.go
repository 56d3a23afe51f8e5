package packets

import (
	"encoding/binary"
	"net/netip"
)

// segment is an IPv4 packet without options that holds TCP.
type segment []byte

// Offsets in a segment.
const (
	ipChecksumAt  = 10
	sourceAt      = 12
	targetAt      = 16
	sourcePortAt  = 20
	targetPortAt  = 22
	tcpChecksumAt = 36
)

func (s segment) valid() bool { return len(s) >= 40 && s[0] == 0x45 && s[9] == 6 }

func (s segment) end(addressAt, portAt int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(s[addressAt:])), binary.BigEndian.Uint16(s[portAt:]))
}

func (s segment) target() netip.AddrPort { return s.end(targetAt, targetPortAt) }

func (s segment) setAddress(at int, address netip.Addr) {
	b := address.As4()
	s.set(at, binary.BigEndian.Uint16(b[:]), ipChecksumAt, tcpChecksumAt)
	s.set(at+2, binary.BigEndian.Uint16(b[2:]), ipChecksumAt, tcpChecksumAt)
}

func (s segment) setPort(at int, port uint16) { s.set(at, port, tcpChecksumAt) }

// set changes a word, and updates the checksums that cover it as RFC 1624 says.
func (s segment) set(at int, word uint16, checksums ...int) {
	old := binary.BigEndian.Uint16(s[at:])
	binary.BigEndian.PutUint16(s[at:], word)
	for _, c := range checksums {
		sum := uint32(^binary.BigEndian.Uint16(s[c:])) + uint32(^old) + uint32(word)
		sum = sum&0xffff + sum>>16
		binary.BigEndian.PutUint16(s[c:], ^uint16(sum+sum>>16))
	}
}
