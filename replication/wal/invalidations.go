package wal

import (
	"encoding/binary"
	"fmt"
)

// From access/xact.h, access/xlogrecord.h and storage/sinval.h.
const (
	xactOperation     = 0x70
	xactInvalidations = 0x60
	messageBytes      = 16

	dataShort, dataLong, origin, topTransaction = 255, 254, 253, 252
)

// Invalidates reports whether a record lists what a command has changed in the catalogs. With wal_level = logical,
// PostgreSQL writes one after each command that has changed a row which sessions cache.
func (r Record) Invalidates() bool {
	return r.Manager() == ManagerXact && r.Info()&xactOperation == xactInvalidations
}

// Invalidated returns the OIDs of the objects whose rows in the catalogs of a database have changed, by a whole
// record that Invalidates. It also returns numbers that mean nothing, for the rows whose key is no single OID.
func (r Record) Invalidated(database uint32) (oids []uint32, err error) {
	data := r.data()
	if len(data) < 4 || uint64(len(data)-4) != uint64(binary.LittleEndian.Uint32(data))*messageBytes {
		return nil, fmt.Errorf("%w: invalidations of %d bytes", ErrUnexpected, len(r))
	}
	for m := data[4:]; len(m) > 0; m = m[messageBytes:] {
		if ofOneRow := int8(m[0]) >= 0; ofOneRow && binary.LittleEndian.Uint32(m[4:]) == database {
			oids = append(oids, oidOfHash(binary.LittleEndian.Uint32(m[8:])))
		}
	}
	return oids, nil
}

// data returns what follows the headers of a record that names no block; nil if they are not as expected.
func (r Record) data() []byte {
	for b := r[HeaderBytes:]; len(b) >= 5; {
		switch b[0] {
		case origin:
			b = b[3:]
		case topTransaction:
			b = b[5:]
		case dataShort:
			return b[2:]
		case dataLong:
			return b[5:]
		default:
			return nil
		}
	}
	return nil
}

// oidOfHash is the inverse of murmurhash32, by which a cache whose key is one OID names a row.
func oidOfHash(h uint32) uint32 {
	h ^= h >> 16
	h *= 0x7ed1b41d
	h ^= h>>13 ^ h>>26
	h *= 0xa5cb9243
	return h ^ h>>16
}
