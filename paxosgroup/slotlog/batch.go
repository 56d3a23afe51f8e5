package slotlog

import (
	"encoding/binary"
	"slices"
)

const (
	batchHeaderBytes = 28
	batchMagic       = 0x33724251
)

// batch is what one flush writes to one segment: a header and records. It begins at a
// sector boundary, so that no write touches a sector with flushed data.
type batch struct {
	seg       *segment
	offset    int64
	number    uint64   // set when it is sealed; 0 if it is empty
	filled    [][]byte // its first bytes, if one buffer was not enough; no record is divided
	bufAt     int      // how many these are
	buf       []byte   // the rest
	records   int
	flush     bool          // a callback or message depends on it
	callbacks []func(error) // called once it is flushed
	first     uint64        // first segment that is needed once it is flushed; set when it is sealed
	replaced  []replaced    // see cutAhead
}

// size returns the length of b, with its header.
func (b *batch) size() int { return b.bufAt + len(b.buf) }

// from returns the bytes of b from an index to the end of their buffer.
func (b *batch) from(at int) []byte {
	for _, buf := range b.filled {
		if at < len(buf) {
			return buf[at:]
		}
		at -= len(buf)
	}
	return b.buf[at:]
}

// slice returns n bytes of b. It copies them only if they are in several buffers.
func (b *batch) slice(at, n int) []byte {
	if rest := b.from(at); len(rest) >= n {
		return rest[:n]
	}
	joined := make([]byte, n)
	for done := 0; done < n; {
		done += copy(joined[done:], b.from(at+done))
	}
	return joined
}

// copyRecord returns a record of b.
func (b *batch) copyRecord(at location) []byte {
	return slices.Clone(b.slice(int(int64(at.offset)-b.offset), int(at.size)))
}

// end returns the offset after the current content of b.
func (b *batch) end() int64 { return b.offset + int64(b.size()) }

// seal fills in the header.
func (b *batch) seal(number uint64) {
	b.number = number
	h := batchHeader{length: uint32(b.size() - batchHeaderBytes), number: number, records: uint32(b.records), first: uint32(b.first)}
	h.put(b.from(0), b.seg.sequence, b.offset)
}

type batchHeader struct {
	length  uint32
	number  uint64
	records uint32
	first   uint32 // first segment that is needed: earlier ones may be missing
}

func (h batchHeader) put(dst []byte, sequence uint64, offset int64) {
	binary.LittleEndian.PutUint32(dst[0:], batchMagic)
	binary.LittleEndian.PutUint32(dst[4:], h.length)
	binary.LittleEndian.PutUint64(dst[8:], h.number)
	binary.LittleEndian.PutUint32(dst[16:], h.records)
	binary.LittleEndian.PutUint32(dst[20:], h.first)
	binary.LittleEndian.PutUint32(dst[24:], checksum(sequence, offset, dst[:24]))
}

// readBatchHeader reads the header at the beginning of b, which is at offset.
func readBatchHeader(b []byte, sequence uint64, offset int64) (batchHeader, bool) {
	if len(b) < batchHeaderBytes || binary.LittleEndian.Uint32(b) != batchMagic ||
		binary.LittleEndian.Uint32(b[24:]) != checksum(sequence, offset, b[:24]) {
		return batchHeader{}, false
	}
	h := batchHeader{
		length:  binary.LittleEndian.Uint32(b[4:]),
		number:  binary.LittleEndian.Uint64(b[8:]),
		records: binary.LittleEndian.Uint32(b[16:]),
		first:   binary.LittleEndian.Uint32(b[20:]),
	}
	return h, int64(h.length) <= int64(len(b)-batchHeaderBytes)
}

// nextSector returns the first sector boundary at or after offset.
func nextSector(offset int64) int64 { return (offset + sectorData - 1) / sectorData * sectorData }
