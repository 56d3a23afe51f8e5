package slotlog

import "encoding/binary"

const (
	batchHeaderBytes = 28
	batchMagic       = 0x33724251
)

// batch is what one flush writes to one segment: a header and records. It begins at a
// sector boundary, so that no write touches a sector with flushed data.
type batch struct {
	seg       *segment
	offset    int64
	number    uint64 // set when it is sealed; 0 if it is empty
	buf       []byte
	records   int
	flush     bool          // a callback or message depends on it
	callbacks []func(error) // called once it is flushed
	first     uint64        // first segment that is needed once it is flushed; set when it is sealed
	replaced  []replaced    // see cutAhead
}

// end returns the offset after the current content of b.
func (b *batch) end() int64 { return b.offset + int64(len(b.buf)) }

// seal fills in the header.
func (b *batch) seal(number uint64) {
	b.number = number
	h := batchHeader{length: uint32(len(b.buf) - batchHeaderBytes), number: number, records: uint32(b.records), first: uint32(b.first)}
	h.put(b.buf, b.seg.sequence, b.offset)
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
