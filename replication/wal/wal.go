// Package wal follows a server's write-ahead log through an ordinary session, for what
// logical decoding does not show: sequences, and the catalogs of the whole server.
//
// The layout is that of access/xlogrecord.h and access/xlog_internal.h, unchanged since
// PostgreSQL 9.5. Every page is checked by its address, and every record by the position of
// the previous one. So another layout, or a reused file, causes ErrUnexpected and not a wrong
// result.
package wal

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

// ErrUnexpected means that the WAL cannot be followed from the last position.
var ErrUnexpected = errors.New("unexpected WAL content")

// Resource managers, from access/rmgrlist.h.
const (
	managerXLOG     = 0
	ManagerXact     = 1
	managerStandby  = 8
	ManagerHeap2    = 9
	ManagerHeap     = 10
	ManagerSequence = 15
)

const (
	// HeaderBytes is the length of a record's fixed header.
	HeaderBytes = 24
	// PrefixBytesMax is the most that a Visitor may ask for of one record.
	PrefixBytesMax = 4096

	// readBytesMax is the largest amount read at once. Each database has a Reader, and the driver's buffer
	// for the answer is the next power of two.
	readBytesMax = 1<<20 - 8<<10

	readStatement  = "quorate_wal"
	infoSwitch     = 0x40
	pageHeader     = 24
	pageHeaderLong = 40 // of a segment's first page
)

// Record is a record, or its beginning: at least the header.
type Record []byte

// Length returns that of the whole record.
func (r Record) Length() uint64 { return uint64(binary.LittleEndian.Uint32(r)) }

// Xid returns the transaction or subtransaction that wrote it; 0 if that has no id.
func (r Record) Xid() uint32 { return binary.LittleEndian.Uint32(r[4:]) }

// Info returns the bits by which a resource manager tells its records apart.
func (r Record) Info() byte { return r[16] & 0xF0 }

// Manager returns the resource manager.
func (r Record) Manager() byte { return r[17] }

// Visitor receives records. It must not keep them.
type Visitor interface {
	// Wants returns how many bytes Visit needs of the record with this header; 0: none.
	Wants(header Record) uint64
	Visit(Record) error
}

// Reader reads the records that are on disk, each once and in order.
type Reader struct {
	Database uint32 // of the session

	conn     *pgconn.PgConn
	page     uint64 // sizes
	segment  uint64
	timeline uint32
	at       uint64 // where the next record begins, which may not be written yet
	prev     uint64 // where the previous record begins; 0: not known
	scratch  []byte // a record that crosses a page
}

// NewReader determines the format of the server's WAL. The session is a superuser's.
func NewReader(ctx context.Context, conn *pgconn.PgConn) (*Reader, error) {
	const layout = `SELECT (SELECT setting FROM pg_catalog.pg_settings WHERE name = 'wal_block_size'),
		(SELECT setting FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size'),
		pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()), 8),
		(SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())`
	r := conn.ExecParams(ctx, layout, nil, nil, nil, nil).Read()
	if r.Err != nil {
		return nil, r.Err
	}
	var errs []error
	number := func(column, base, bits int) uint64 {
		n, err := strconv.ParseUint(string(r.Rows[0][column]), base, bits)
		errs = append(errs, err)
		return n
	}
	w := &Reader{page: number(0, 10, 32), segment: number(1, 10, 64), timeline: uint32(number(2, 16, 32)), Database: uint32(number(3, 10, 32))}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return w, w.Resume(ctx, conn)
}

// Resume continues in another session with the same server.
func (w *Reader) Resume(ctx context.Context, conn *pgconn.PgConn) error {
	w.conn = conn
	// An earlier Reader may have used the session. The server does not mind if there is no such statement.
	if err := conn.Deallocate(ctx, readStatement); err != nil {
		return err
	}
	_, err := conn.Prepare(ctx, readStatement, `SELECT lsn, pg_catalog.pg_read_binary_file('pg_wal/' || $1::text, $2::int8, least(greatest(lsn - $3::int8, 0), $4::int8), true)
		FROM (SELECT (pg_catalog.pg_current_wal_flush_lsn() - '0/0')::int8 AS lsn) flushed`, nil)
	return err
}

// SeekEnd continues at the current end of the WAL.
func (w *Reader) SeekEnd(ctx context.Context) error {
	r := w.conn.ExecParams(ctx, "SELECT pg_catalog.pg_current_wal_insert_lsn() - '0/0'", nil, nil, nil, nil).Read()
	if r.Err != nil {
		return r.Err
	}
	at, err := strconv.ParseUint(string(r.Rows[0][0]), 10, 64)
	w.Seek(at)
	return err
}

// Seek continues at a position where a record begins.
func (w *Reader) Seek(at uint64) { w.at, w.prev = at, 0 }

// Read visits the records that are on disk when the call begins and were not read before;
// ErrUnexpected if these are more than bytesMax.
func (w *Reader) Read(ctx context.Context, bytesMax uint64, v Visitor) error {
	return w.ReadFor(ctx, Need{}, bytesMax, v)
}

// ReadFor is Read for a caller that says how far it must get, and may share a query with other Readers.
func (w *Reader) ReadFor(ctx context.Context, need Need, bytesMax uint64, v Visitor) (err error) {
	if need.Tail != nil {
		v = noticing{v, need.Tail, w}
	}
	for end, from := uint64(0), w.at; ; from = w.at {
		var flushed uint64
		var b []byte
		if need.Tail != nil && end == 0 {
			flushed, b, err = need.Tail.read(ctx, w, need, from)
		} else {
			flushed, b, err = w.read(ctx, from)
		}
		if err != nil {
			return err
		}
		if end == 0 {
			end = flushed
		}
		if end > from && end-from > bytesMax {
			return fmt.Errorf("%w: it is %d bytes ahead", ErrUnexpected, end-from)
		}
		if err := w.scan(from, b, v); err != nil {
			return err
		}
		if w.at >= end || from+uint64(len(b)) >= end {
			return nil
		}
		if w.at == from {
			return fmt.Errorf("%w: no record in %d bytes at %X", ErrUnexpected, len(b), from)
		}
	}
}

// read returns the position up to which the WAL is on disk, and its content from from
// on: at most the rest of a segment, and the beginning of the next one if a record may
// cross into it.
func (w *Reader) read(ctx context.Context, from uint64) (flushed uint64, b []byte, err error) {
	for {
		at := from + uint64(len(b))
		name, offset := w.fileOf(at), at%w.segment
		length := min(w.segment-offset, readBytesMax)
		text := func(n uint64) []byte { return strconv.AppendUint(nil, n, 10) }
		r := w.conn.ExecPrepared(ctx, readStatement, [][]byte{[]byte(name), text(offset), text(at), text(length)}, nil, []int16{0, 1}).Read()
		if r.Err != nil {
			return 0, nil, r.Err
		}
		if flushed, err = strconv.ParseUint(string(r.Rows[0][0]), 10, 64); err != nil {
			return 0, nil, err
		}
		more := r.Rows[0][1]
		if more == nil && flushed > at {
			return 0, nil, fmt.Errorf("%w: there is no file %s", ErrUnexpected, name)
		}
		if b == nil {
			b = more
		} else {
			b = append(b, more...)
		}
		// Enough, unless the rest of the segment is shorter than what a Visitor may want.
		if len(b) >= PrefixBytesMax || uint64(len(more)) < length || offset+length < w.segment {
			return flushed, b, nil
		}
	}
}

// header returns the length of the page header at a position; 0 within a page.
func (w *Reader) header(at uint64) uint64 {
	switch {
	case at%w.segment == 0:
		return pageHeaderLong
	case at%w.page == 0:
		return pageHeader
	}
	return 0
}

// after returns the position of the record that follows n bytes of the record at at.
func (w *Reader) after(at, n uint64) uint64 {
	for {
		at += w.header(at)
		if n == 0 {
			return at
		}
		step := min(n, w.page-at%w.page)
		at, n = at+step, n-step
	}
}

// scan reads the records in b, which begins at position from, and advances w.at past
// the last one that is complete as far as it matters.
func (w *Reader) scan(from uint64, b []byte, v Visitor) error {
	for {
		begin := w.after(w.at, 0)
		head, err := w.bytes(from, b, begin, HeaderBytes)
		if head == nil || err != nil {
			return err
		}
		length, prev := head.Length(), binary.LittleEndian.Uint64(head[8:])
		if length < HeaderBytes || prev >= begin || w.prev != 0 && prev != w.prev {
			return fmt.Errorf("%w: a record of %d bytes at %X that follows one at %X", ErrUnexpected, length, begin, prev)
		}
		last := head.Manager() == managerXLOG && head.Info() == infoSwitch // of its segment
		if n := min(v.Wants(head), length); n > 0 {
			if n > PrefixBytesMax {
				return fmt.Errorf("%w: a record of %d bytes of resource manager %d", ErrUnexpected, length, head.Manager())
			}
			record, err := w.bytes(from, b, begin, n)
			if record == nil || err != nil {
				return err
			}
			if err := v.Visit(record); err != nil {
				return err
			}
		}
		w.at, w.prev = w.after(begin, (length+7)&^7), begin
		if last {
			w.at = w.after((begin/w.segment+1)*w.segment, 0)
		}
	}
}

// bytes returns n bytes of the record at a position, without the page headers in
// between; nil if b does not contain them yet. They are valid until the next call.
func (w *Reader) bytes(from uint64, b []byte, at, n uint64) (Record, error) {
	w.scratch = w.scratch[:0]
	for end := from + uint64(len(b)); ; {
		if h := w.header(at); h > 0 {
			if at+h > end {
				return nil, nil
			}
			if address := binary.LittleEndian.Uint64(b[at-from+8:]); address != at {
				return nil, fmt.Errorf("%w: page %X where %X should be", ErrUnexpected, address, at)
			}
			at += h
		}
		step := min(n-uint64(len(w.scratch)), w.page-at%w.page)
		if at+step > end {
			return nil, nil
		}
		w.scratch = append(w.scratch, b[at-from:at-from+step]...)
		if at += step; uint64(len(w.scratch)) == n {
			return w.scratch, nil
		}
	}
}
