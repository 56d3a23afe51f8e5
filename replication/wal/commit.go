package wal

import (
	"context"
	"fmt"
	"math"
)

// invalidatingCommitBytes is the length of the shortest commit record that makes other sessions forget what they have
// read of a catalog: a bare one, the number of such messages, and one message.
const invalidatingCommitBytes = bareCommitBytes + 4 + 16

// PageBytes returns the size of the WAL's pages.
func (w *Reader) PageBytes() uint64 { return w.page }

// MayInvalidate reports whether the commit record between two positions is long enough for a transaction that has
// changed a catalog. It errs to one side: a record with four or more subtransactions is as long. page is the size
// of the WAL's pages, or 0 if the WAL is not known to have the expected layout; then every commit counts.
func MayInvalidate(begin, end, page uint64) bool {
	if page == 0 {
		return true
	}
	length := end - begin
	if begin/page != (end-1)/page {
		length -= pageHeader
	}
	return length >= invalidatingCommitBytes
}

// ProbeInvalidating tries what MayInvalidate relies on. After the position from, the transaction xid has changed a
// catalog and has committed with a number of subtransactions. The Reader goes on at the end of the WAL.
func (w *Reader) ProbeInvalidating(ctx context.Context, from uint64, xid uint32, subtransactions int) error {
	commit := commitOf{xid: xid}
	w.Seek(from)
	if err := w.Read(ctx, math.MaxUint64, &commit); err != nil {
		return err
	}
	if least := uint64(invalidatingCommitBytes + 4 + 4*subtransactions); commit.length < least {
		return fmt.Errorf("the commit record of a change of a catalog has %d bytes, and would have at least %d with an invalidation", commit.length, least)
	}
	return nil
}

// commitOf finds the length of the record that ends one transaction, which is its last one.
type commitOf struct {
	xid    uint32
	length uint64
}

func (c *commitOf) Wants(header Record) uint64 {
	if header.Manager() == ManagerXact && header.Xid() == c.xid {
		return HeaderBytes
	}
	return 0
}

func (c *commitOf) Visit(r Record) error {
	c.length = r.Length()
	return nil
}
