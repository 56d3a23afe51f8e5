package wal

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
)

// This file reads single records whose place logical decoding has named, for what it leaves out when it sends a
// transaction that is still running.

const (
	managerLogicalMessage = 21
	// messageHeadBytes is the length of what precedes the prefix in the data of a logical message, from replication/message.h.
	messageHeadBytes = 24
	// dataOffsetMax is where the data of a record without blocks begin at the latest: after an origin, the id of the
	// top transaction, and a long length.
	dataOffsetMax = HeaderBytes + 3 + 5 + 5
)

// WriterAt returns the transaction or subtransaction that wrote the record at a position, and the end of the WAL on
// disk. The id is 0 if the record has none, or is not on disk yet.
func (w *Reader) WriterAt(ctx context.Context, at uint64) (xid uint32, flushed uint64, err error) {
	r := w.conn.ExecParams(ctx, "SELECT pg_catalog.pg_current_wal_flush_lsn() OPERATOR(pg_catalog.-) '0/0'::pg_catalog.pg_lsn", nil, nil, nil, nil).Read()
	if r.Err != nil {
		return 0, 0, r.Err
	}
	if flushed, err = strconv.ParseUint(string(r.Rows[0][0]), 10, 64); err != nil || w.after(w.after(at, 0), HeaderBytes) > w.after(flushed, 0) {
		return 0, flushed, err
	}
	heads, err := w.heads(ctx, []uint64{at}, HeaderBytes)
	if err != nil {
		return 0, 0, err
	}
	return heads[0].Xid(), flushed, nil
}

// WriterOfMessageBefore returns the transaction or subtransaction that wrote the record before the one at a position.
// It returns 0 unless that is a transactional logical message, with another prefix than except.
func (w *Reader) WriterOfMessageBefore(ctx context.Context, at uint64, except string) (xid uint32, err error) {
	begins, heads, err := w.headsBefore(ctx, []uint64{at})
	if err != nil || heads[0].Manager() != managerLogicalMessage {
		return 0, err
	}
	prefix := append([]byte(except), 0)
	records, err := w.heads(ctx, begins, min(heads[0].Length(), uint64(dataOffsetMax+messageHeadBytes+len(prefix))))
	if err != nil {
		return 0, err
	}
	data := records[0].data()
	if len(data) <= messageHeadBytes {
		return 0, fmt.Errorf("%w: the logical message at %X has no prefix", ErrUnexpected, begins[0])
	}
	if transactional := data[4] != 0; !transactional || bytes.HasPrefix(data[messageHeadBytes:], prefix) {
		return 0, nil
	}
	return heads[0].Xid(), nil
}

// WritersOfMessages returns the transaction or subtransaction that wrote each of the logical messages that
// end at some positions. Another record must follow each of them on disk, because only that says where it begins.
func (w *Reader) WritersOfMessages(ctx context.Context, ends []uint64) ([]uint32, error) {
	begins, messages, err := w.headsBefore(ctx, ends)
	if err != nil {
		return nil, err
	}
	xids := make([]uint32, len(ends))
	for i, r := range messages {
		if r.Manager() != managerLogicalMessage || r.Xid() == 0 || w.after(begins[i], (r.Length()+7)&^7) != w.after(ends[i], 0) {
			return nil, fmt.Errorf("%w: no message of a transaction ends at %X", ErrUnexpected, ends[i])
		}
		xids[i] = r.Xid()
	}
	return xids, nil
}

// headsBefore returns the positions and the headers of the records that precede those at some positions.
func (w *Reader) headsBefore(ctx context.Context, positions []uint64) (begins []uint64, heads []Record, err error) {
	next, err := w.heads(ctx, positions, HeaderBytes)
	if err != nil {
		return nil, nil, err
	}
	begins = make([]uint64, len(positions))
	for i, r := range next {
		if begins[i] = binary.LittleEndian.Uint64(r[8:]); begins[i] >= positions[i] {
			return nil, nil, fmt.Errorf("%w: the record at %X follows one at %X", ErrUnexpected, positions[i], begins[i])
		}
	}
	heads, err = w.heads(ctx, begins, HeaderBytes)
	return begins, heads, err
}

// heads returns the first n bytes of the records at some positions, in one query.
func (w *Reader) heads(ctx context.Context, positions []uint64, n uint64) ([]Record, error) {
	var parts []span
	for _, at := range positions {
		for left := n; left > 0; { // a second part follows the header of the next page
			at = w.after(at, 0)
			length := min(left, w.page-at%w.page)
			parts = append(parts, span{at, at + length})
			at, left = at+length, left-length
		}
	}
	all, err := w.readSpans(ctx, parts)
	if err != nil {
		return nil, err
	}
	records := make([]Record, len(positions))
	for i := range records {
		records[i], all = all[:n], all[n:]
	}
	return records, nil
}

// span is a part of the WAL within one file.
type span struct{ from, to uint64 }

// Opening a file costs the server as much as reading some pages, so spans that are close to each other are read as one.
const (
	joinGapMax   = 16 << 10
	joinBytesMax = 1 << 20
)

// joined returns the spans to read in place of some others, and for each of those the index of the one that has it.
func joined(parts []span, segment uint64) (reads []span, within []int) {
	for _, part := range parts {
		last := len(reads) - 1
		if last >= 0 && part.from >= reads[last].from && part.from <= reads[last].to+joinGapMax &&
			part.to-reads[last].from <= joinBytesMax && part.from/segment == reads[last].from/segment {
			reads[last].to = max(reads[last].to, part.to)
		} else {
			reads = append(reads, part)
		}
		within = append(within, len(reads)-1)
	}
	return reads, within
}

// readSpans returns the bytes of some spans, one after the other.
func (w *Reader) readSpans(ctx context.Context, parts []span) (all []byte, err error) {
	const query = `SELECT pg_catalog.pg_read_binary_file('pg_wal/' || part.file, part.at, part.length)
		FROM ROWS FROM (pg_catalog.unnest($1::text[]), pg_catalog.unnest($2::int8[]), pg_catalog.unnest($3::int8[])) part (file, at, length)`
	reads, within := joined(parts, w.segment)
	var files, offsets, lengths []string
	for _, read := range reads {
		files = append(files, w.fileOf(read.from))
		offsets, lengths = append(offsets, strconv.FormatUint(read.from%w.segment, 10)), append(lengths, strconv.FormatUint(read.to-read.from, 10))
	}
	array := func(items []string) []byte { return []byte("{" + strings.Join(items, ",") + "}") }
	result := w.conn.ExecParams(ctx, query, [][]byte{array(files), array(offsets), array(lengths)}, nil, nil, []int16{1}).Read()
	if result.Err != nil {
		return nil, result.Err
	}
	for i, part := range parts {
		read, bytes := reads[within[i]], result.Rows[within[i]][0]
		if uint64(len(bytes)) != read.to-read.from {
			return nil, fmt.Errorf("%w: a file ends within a record", ErrUnexpected)
		}
		all = append(all, bytes[part.from-read.from:part.to-read.from]...)
	}
	return all, nil
}

// fileOf returns the name of the file that has a position.
func (w *Reader) fileOf(at uint64) string {
	number, perID := at/w.segment, (uint64(1)<<32)/w.segment
	return fmt.Sprintf("%08X%08X%08X", w.timeline, number/perID, number%perID)
}
