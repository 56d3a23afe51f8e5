package wal

// invalidatingCommitBytes is the length of the shortest commit record that makes other sessions forget what they have
// read of a catalog: a bare one, the number of such messages, and one message.
const invalidatingCommitBytes = bareCommitBytes + 4 + 16

// PageBytes returns the size of the WAL's pages.
func (w *Reader) PageBytes() uint64 { return w.page }

// MayInvalidate reports whether the commit record between two positions is long enough for a transaction that has
// changed a catalog. It errs to one side: a record with four or more subtransactions is as long. page is the size
// of the WAL's pages, or 0 if that is not known.
func MayInvalidate(begin, end, page uint64) bool {
	length := end - begin
	if page != 0 && begin/page != (end-1)/page {
		length -= pageHeader
	}
	return length >= invalidatingCommitBytes
}
