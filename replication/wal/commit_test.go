package wal

import "testing"

// At every place in a page, a record with one message counts, and one with three subtransactions does not.
func TestMayInvalidate(t *testing.T) {
	for _, page := range []uint64{1 << 10, 8 << 10, 64 << 10} {
		w := &Reader{page: page, segment: 16 << 20}
		for begin := w.segment + pageHeaderLong; begin < w.segment+page; begin += 8 {
			end := func(length uint64) uint64 { // as the server names it: not past the next page's header
				at := w.after(begin, (length+7)&^7)
				if at%page == pageHeader {
					return at - pageHeader
				}
				return at
			}
			if !MayInvalidate(begin, end(invalidatingCommitBytes), page) || !MayInvalidate(begin, end(invalidatingCommitBytes), 0) {
				t.Fatalf("a record with a message at %X does not count with pages of %d bytes", begin, page)
			}
			if MayInvalidate(begin, end(bareCommitBytes+4+3*4), page) {
				t.Fatalf("a record with three subtransactions at %X counts with pages of %d bytes", begin, page)
			}
		}
	}
}
