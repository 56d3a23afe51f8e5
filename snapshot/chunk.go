package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/snapshot/snapshotpb"
)

// ChunkBytes is the amount of data in a chunk, before compression.
const ChunkBytes = 1 << 20

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrCorrupt is the class of errors for chunks that arrived damaged or out of order.
var ErrCorrupt = errors.New("corrupt snapshot chunk")

func checksum(part uint32, index uint64, raw []byte) uint32 {
	var place [16]byte
	binary.LittleEndian.PutUint64(place[:], uint64(part))
	binary.LittleEndian.PutUint64(place[8:], index)
	return crc32.Update(crc32.Checksum(place[:], castagnoli), castagnoli, raw)
}

// prefix stands for the first chunks of a part.
type prefix struct{ chunks, digest uint64 }

func (p *prefix) add(checksum uint32) {
	const fnvPrime = 1099511628211
	p.chunks, p.digest = p.chunks+1, (p.digest^uint64(checksum))*fnvPrime
}

// errReadAnew refuses to continue a part with bytes that do not belong to its beginning.
var errReadAnew = status.Error(codes.DataLoss, "a part of the image came out differently when it was read again after a break")

// s2 finds only repetitions, so it leaves base64 and hexadecimal text as they are. zstd is slower, and gets these chunks.
var (
	zstdEncoder = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithAllLitEntropyCompression(true), zstd.WithEncoderCRC(false),
			zstd.WithWindowSize(ChunkBytes), zstd.WithEncoderConcurrency(2)) // only an invalid option fails
		return e
	})
	zstdDecoder = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(2*ChunkBytes), zstd.WithDecoderConcurrency(2))
		return d
	})
)

// chunkWriter splits what is written to it into chunks.
type chunkWriter struct {
	part  uint32
	send  func(*snapshotpb.Chunk) error
	raw   []byte
	index uint64
	total uint64

	zstd          bool   // the receiver reads it
	skip, skipped prefix // what the receiver has
	differs       bool   // from what was written
}

func (w *chunkWriter) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		if w.raw == nil {
			w.raw = make([]byte, 0, ChunkBytes)
		}
		take := min(len(p), ChunkBytes-len(w.raw))
		w.raw = append(w.raw, p[:take]...)
		p = p[take:]
		if len(w.raw) == ChunkBytes {
			if err := w.flush(); err != nil {
				return 0, err
			}
		}
	}
	return n, nil
}

func (w *chunkWriter) flush() error {
	if len(w.raw) == 0 {
		return nil
	}
	c := &snapshotpb.Chunk{Index: w.index, RawBytes: uint32(len(w.raw)), Checksum: checksum(w.part, w.index, w.raw), Codec: snapshotpb.Codec_S2}
	raw := w.raw
	w.index, w.total, w.raw = w.index+1, w.total+uint64(len(raw)), raw[:0]
	if w.skipped.chunks < w.skip.chunks {
		if w.skipped.add(c.Checksum); w.skipped.chunks == w.skip.chunks && w.skipped != w.skip {
			w.differs = true
			return errReadAnew
		}
		return nil
	}
	// Use a new buffer each time, because gRPC may still hold the last one.
	//lint:ignore SA1019 S2 is the format of stored images, and of those that the last release can load.
	c.Data = s2.Encode(nil, raw)
	if w.zstd && len(c.Data) > len(raw)*3/4 {
		c.Codec, c.Data = snapshotpb.Codec_ZSTD, zstdEncoder().EncodeAll(raw, c.Data[:0])
	}
	if len(c.Data) >= len(raw) {
		c.Codec, c.Data = snapshotpb.Codec_NONE, append(c.Data[:0], raw...)
	}
	return w.send(c)
}

// close sends the rest, and the end of the part.
func (w *chunkWriter) close(rows uint64) error {
	if err := w.flush(); err != nil {
		return err
	}
	if w.skipped != w.skip {
		return errReadAnew
	}
	return w.send(&snapshotpb.Chunk{Index: w.index, Last: true, Rows: rows, TotalBytes: w.total, Checksum: checksum(w.part, w.index, nil)})
}

// chunkReader joins the chunks of a part. It returns io.EOF only when the whole part
// has arrived undamaged; rows is set by then.
type chunkReader struct {
	part  uint32
	recv  func() (*snapshotpb.Chunk, error)
	buf   []byte
	rest  []byte
	index uint64
	total uint64
	rows  uint64
	ended bool
}

func (r *chunkReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.ended {
			return 0, io.EOF
		}
		if err := r.next(); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func (r *chunkReader) next() error {
	c, err := r.recv()
	if err == io.EOF {
		return fmt.Errorf("%w: part %d ends after %d chunks without its end", ErrCorrupt, r.part, r.index)
	}
	if err != nil {
		return err
	}
	if c.Index != r.index {
		return fmt.Errorf("%w: part %d: chunk %d where %d was due", ErrCorrupt, r.part, c.Index, r.index)
	}
	if c.RawBytes > ChunkBytes {
		return fmt.Errorf("%w: part %d, chunk %d: of %d bytes", ErrCorrupt, r.part, c.Index, c.RawBytes)
	}
	raw := c.Data
	switch c.Codec {
	case snapshotpb.Codec_NONE:
	case snapshotpb.Codec_S2:
		if n, err := s2.DecodedLen(c.Data); err != nil || n != int(c.RawBytes) {
			return fmt.Errorf("%w: part %d, chunk %d: bad compressed length", ErrCorrupt, r.part, c.Index)
		}
		if r.buf == nil {
			r.buf = make([]byte, ChunkBytes)
		}
		if raw, err = s2.Decode(r.buf[:c.RawBytes], c.Data); err != nil {
			return fmt.Errorf("%w: part %d, chunk %d: %v", ErrCorrupt, r.part, c.Index, err)
		}
	case snapshotpb.Codec_ZSTD:
		if r.buf == nil {
			r.buf = make([]byte, ChunkBytes)
		}
		if raw, err = zstdDecoder().DecodeAll(c.Data, r.buf[:0]); err != nil || len(raw) != int(c.RawBytes) {
			return fmt.Errorf("%w: part %d, chunk %d: %d bytes of %d: %v", ErrCorrupt, r.part, c.Index, len(raw), c.RawBytes, err)
		}
	default:
		return fmt.Errorf("%w: part %d, chunk %d: unknown codec %v", ErrCorrupt, r.part, c.Index, c.Codec)
	}
	if got := checksum(r.part, r.index, raw); got != c.Checksum {
		return fmt.Errorf("%w: part %d, chunk %d: checksum %08x, computed %08x", ErrCorrupt, r.part, c.Index, c.Checksum, got)
	}
	if c.Last {
		if c.TotalBytes != r.total || len(raw) != 0 {
			return fmt.Errorf("%w: part %d: %d bytes arrived of %d", ErrCorrupt, r.part, r.total, c.TotalBytes)
		}
		r.rows, r.ended = c.Rows, true
		return nil
	}
	if len(raw) == 0 {
		return fmt.Errorf("%w: part %d, chunk %d is empty", ErrCorrupt, r.part, c.Index)
	}
	r.rest = raw
	r.index++
	r.total += uint64(len(raw))
	return nil
}
