package wal

import (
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
	// blockOrigin marks the replication origin among the parts of a record. In a record without blocks it is the first.
	blockOrigin = 253
	originBytes = 3
)

// OriginOfCommit returns the number of the replication origin in the commit record of a transaction, which
// begins at a position; 0 if it has none.
func (w *Reader) OriginOfCommit(ctx context.Context, at uint64, xid uint32) (uint16, error) {
	heads, err := w.heads(ctx, []uint64{at}, HeaderBytes+originBytes)
	if err != nil {
		return 0, err
	}
	r := heads[0]
	if r.Manager() != ManagerXact || r.Xid() != xid {
		return 0, fmt.Errorf("%w: the record at %X does not end transaction %d", ErrUnexpected, at, xid)
	}
	if r[HeaderBytes] != blockOrigin {
		return 0, nil
	}
	return binary.LittleEndian.Uint16(r[HeaderBytes+1:]), nil
}

// WritersOfMessages returns the transaction or subtransaction that wrote each of the logical messages that
// end at some positions. Another record must follow each of them on disk, because only that says where it begins.
func (w *Reader) WritersOfMessages(ctx context.Context, ends []uint64) ([]uint32, error) {
	next, err := w.heads(ctx, ends, HeaderBytes)
	if err != nil {
		return nil, err
	}
	begins := make([]uint64, len(ends))
	for i, r := range next {
		if begins[i] = binary.LittleEndian.Uint64(r[8:]); begins[i] >= ends[i] {
			return nil, fmt.Errorf("%w: the record at %X follows one at %X", ErrUnexpected, ends[i], begins[i])
		}
	}
	messages, err := w.heads(ctx, begins, HeaderBytes)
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

// heads returns the first n bytes of the records at some positions, in one query.
func (w *Reader) heads(ctx context.Context, positions []uint64, n uint64) ([]Record, error) {
	const query = `SELECT pg_catalog.pg_read_binary_file('pg_wal/' || part.file, part.at, part.length)
		FROM ROWS FROM (pg_catalog.unnest($1::text[]), pg_catalog.unnest($2::int8[]), pg_catalog.unnest($3::int8[])) part (file, at, length)`
	var files, offsets, lengths []string
	for _, at := range positions {
		for left := n; left > 0; { // a second part follows the header of the next page
			at = w.after(at, 0)
			length := min(left, w.page-at%w.page)
			files = append(files, w.fileOf(at))
			offsets, lengths = append(offsets, strconv.FormatUint(at%w.segment, 10)), append(lengths, strconv.FormatUint(length, 10))
			at, left = at+length, left-length
		}
	}
	array := func(items []string) []byte { return []byte("{" + strings.Join(items, ",") + "}") }
	result := w.conn.ExecParams(ctx, query, [][]byte{array(files), array(offsets), array(lengths)}, nil, nil, []int16{1}).Read()
	if result.Err != nil {
		return nil, result.Err
	}
	all := make([]byte, 0, uint64(len(positions))*n)
	for _, row := range result.Rows {
		all = append(all, row[0]...)
	}
	if len(all) != cap(all) {
		return nil, fmt.Errorf("%w: a file ends within a record", ErrUnexpected)
	}
	records := make([]Record, len(positions))
	for i := range records {
		records[i], all = all[:n], all[n:]
	}
	return records, nil
}

// fileOf returns the name of the file that has a position.
func (w *Reader) fileOf(at uint64) string {
	number, perID := at/w.segment, (uint64(1)<<32)/w.segment
	return fmt.Sprintf("%08X%08X%08X", w.timeline, number/perID, number%perID)
}
