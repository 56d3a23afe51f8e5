package packed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"quorate/snapshot"
)

const (
	magic   = "QRTIMAGE"
	version = 1

	manifestBytesMax = 256 << 20
	chunkBytesMax    = 2 * snapshot.ChunkBytes
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// position is a place between two records.
type position struct {
	offset int64
	sum    uint32 // of what precedes it
}

// recordWriter writes records.
type recordWriter struct {
	w   io.Writer
	sum uint32
}

func (w *recordWriter) header() error {
	b := binary.LittleEndian.AppendUint32([]byte(magic), version)
	w.sum = crc32.Checksum(b, castagnoli)
	_, err := w.w.Write(b)
	return err
}

func (w *recordWriter) record(body []byte) error {
	b := append(binary.LittleEndian.AppendUint32(make([]byte, 0, len(body)+8), uint32(len(body))), body...)
	w.sum = crc32.Update(w.sum, castagnoli, b)
	_, err := w.w.Write(binary.LittleEndian.AppendUint32(b, w.sum))
	return err
}

// recordReader reads records. Several of them may share a file.
type recordReader struct {
	file *io.SectionReader
	position
	buf []byte
}

func corrupt(format string, args ...any) error {
	return fmt.Errorf("%w: %s", snapshot.ErrCorrupt, fmt.Sprintf(format, args...))
}

// take returns the next bytes, which are valid until the next call.
func (r *recordReader) take(n int64) ([]byte, error) {
	if n > r.file.Size()-r.offset {
		return nil, corrupt("the image is cut short at byte %d", r.file.Size())
	}
	r.buf = slices.Grow(r.buf[:0], int(n))[:n]
	if got, err := r.file.ReadAt(r.buf, r.offset); int64(got) < n {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return nil, err
	}
	r.offset += n
	return r.buf, nil
}

func (r *recordReader) header() error {
	b, err := r.take(int64(len(magic)) + 4)
	if err != nil {
		return err
	}
	if string(b[:len(magic)]) != magic {
		return corrupt("this is no packed image")
	}
	if v := binary.LittleEndian.Uint32(b[len(magic):]); v != version {
		return fmt.Errorf("the image has format %d, and this version of Quorate reads format %d: upgrade it", v, version)
	}
	r.sum = crc32.Checksum(b, castagnoli)
	return nil
}

// record returns the next body, which is valid until the next call.
func (r *recordReader) record(bytesMax int64) ([]byte, error) {
	start := r.offset
	b, err := r.take(4)
	if err != nil {
		return nil, err
	}
	r.sum = crc32.Update(r.sum, castagnoli, b)
	n := int64(binary.LittleEndian.Uint32(b))
	if n > bytesMax {
		return nil, corrupt("the record at byte %d claims %d bytes", start, n)
	}
	if b, err = r.take(n + 4); err != nil {
		return nil, err
	}
	if r.sum = crc32.Update(r.sum, castagnoli, b[:n]); r.sum != binary.LittleEndian.Uint32(b[n:]) {
		return nil, corrupt("the record at byte %d has a wrong checksum", start)
	}
	return b[:n], nil
}
