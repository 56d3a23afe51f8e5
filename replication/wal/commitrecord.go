package wal

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
)

// The parts of a commit record, from access/xact.h. Its data begin with a time. The flags follow if xactHasFlags is
// set, and then the parts that they announce, in this order.
const (
	xactCommit   = 0x00
	xactHasFlags = 0x80

	commitHasDatabase        = 1 << 0
	commitHasSubtransactions = 1 << 1
	commitHasInvalidations   = 1 << 3

	commitTimeBytes     = 8
	commitDatabaseBytes = 8
	// commitHeadBytes covers a commit record up to the number of its subtransactions.
	commitHeadBytes = dataOffsetMax + commitTimeBytes + 4 + commitDatabaseBytes + 4
)

// Commit is what a commit record says about its transaction.
type Commit struct {
	Origin          uint16   // the number of the replication origin; 0: it has none
	Subtransactions []uint32 // those that have committed with it, sorted
}

func (r Record) commits() bool {
	return r.Manager() == ManagerXact && r.Info()&xactOperation == xactCommit
}

// commitFlags returns the flags of a commit record, and the data that follow them.
func (r Record) commitFlags() (flags uint32, rest []byte, err error) {
	if r.Info()&xactHasFlags == 0 {
		return 0, nil, nil
	}
	data := r.data()
	if len(data) < commitTimeBytes+4 {
		return 0, nil, fmt.Errorf("%w: a commit record without the flags that it announces", ErrUnexpected)
	}
	return binary.LittleEndian.Uint32(data[commitTimeBytes:]), data[commitTimeBytes+4:], nil
}

// CommitAt reads the commit record of a transaction, which begins at a position.
func (w *Reader) CommitAt(ctx context.Context, at uint64, xid uint32) (Commit, error) {
	heads, err := w.heads(ctx, []uint64{at}, HeaderBytes)
	if err != nil {
		return Commit{}, err
	}
	if !heads[0].commits() || heads[0].Xid() != xid || heads[0].Length() < HeaderBytes+2+commitTimeBytes {
		return Commit{}, fmt.Errorf("%w: the record at %X does not commit transaction %d", ErrUnexpected, at, xid)
	}
	records, err := w.heads(ctx, []uint64{at}, heads[0].Length())
	if err != nil {
		return Commit{}, err
	}
	r, c := records[0], Commit{}
	if r[HeaderBytes] == origin { // in a record without blocks it comes first
		c.Origin = binary.LittleEndian.Uint16(r[HeaderBytes+1:])
	}
	flags, rest, err := r.commitFlags()
	if err != nil || flags&commitHasSubtransactions == 0 {
		return c, err
	}
	if flags&commitHasDatabase != 0 {
		rest = rest[min(commitDatabaseBytes, len(rest)):]
	}
	if len(rest) < 4 || uint64(len(rest)-4)/4 < uint64(binary.LittleEndian.Uint32(rest)) {
		return Commit{}, fmt.Errorf("%w: the commit record at %X is too short for its subtransactions", ErrUnexpected, at)
	}
	c.Subtransactions = make([]uint32, binary.LittleEndian.Uint32(rest))
	for i := range c.Subtransactions {
		c.Subtransactions[i] = binary.LittleEndian.Uint32(rest[4+4*i:])
	}
	slices.Sort(c.Subtransactions)
	return c, nil
}

// CatalogCommitBetween returns the first transaction that has changed a catalog, and whose commit record begins in
// a range of the WAL on disk; 0 if there is none. A record begins at from.
func (w *Reader) CatalogCommitBetween(ctx context.Context, from, before uint64) (xid uint32, err error) {
	search := catalogCommitSearch{reader: w, before: before}
	w.Seek(from)
	if err := w.Read(ctx, math.MaxUint64, &search); err != nil && !errors.Is(err, errSearchEnded) {
		return 0, err
	}
	return search.found, nil
}

var errSearchEnded = errors.New("the search has ended")

// catalogCommitSearch is the Visitor of CatalogCommitBetween.
type catalogCommitSearch struct {
	reader *Reader
	before uint64
	found  uint32
}

func (s *catalogCommitSearch) beyond() bool { return s.reader.after(s.reader.at, 0) >= s.before }

func (s *catalogCommitSearch) Wants(header Record) uint64 {
	switch {
	case s.beyond():
		return HeaderBytes
	case header.commits():
		return commitHeadBytes
	}
	return 0
}

func (s *catalogCommitSearch) Visit(r Record) error {
	if s.beyond() {
		return errSearchEnded
	}
	flags, _, err := r.commitFlags()
	if err != nil || flags&commitHasInvalidations == 0 {
		return err
	}
	s.found = r.Xid()
	return errSearchEnded
}
