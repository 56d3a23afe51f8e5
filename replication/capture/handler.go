package capture

import (
	"context"
	"time"

	"quorate/replication/entry"
)

// Begin is what is known about a local transaction when its first change arrives. It
// has already committed on this server.
type Begin struct {
	Xid        uint64    // extended by epoch
	CommitLSN  entry.LSN // beginning of the commit record: below the end LSN of this commit, and not below that of any earlier one
	CommitTime time.Time // microseconds, UTC
	Schema     string    // of the first table that was changed; empty for a change of the schema
	Times      Times
}

// Times say when a commit reached the stream, by the clock of this process.
type Times struct {
	Committed time.Time // Begin.CommitTime
	Sent      time.Time // the server sent its first change or, if it had sent the transaction while that ran, its commit
	Received  time.Time // that arrived
	Merged    time.Time // the streams of all other databases had got as far; zero: it has not waited for them
}

// Disposition is what the Handler decides to do with a transaction.
type Disposition uint8

// The dispositions.
const (
	Propose Disposition = 1 // receive it with Entry
	Digest  Disposition = 2 // only compute its header, and receive that with Digest
)

// Handler receives what is captured. All calls come from one goroutine, one after the
// other. The stream waits during a call, so that the socket's buffers exert
// back-pressure on PostgreSQL. A call may use Stream.Confirm. An error ends the stream.
// The context ends with the stream.
type Handler interface {
	// Begin decides on a transaction. It is not called if nothing of the transaction
	// remains after filtering.
	Begin(b Begin) Disposition
	// Entry receives a TypeTransaction, or several TypeFragment and then a TypeCommit.
	// The stream reuses the bodies after it returns.
	Entry(ctx context.Context, p entry.Payload) error
	// Digest receives the header that the transaction's entry would have.
	Digest(ctx context.Context, h entry.Header) error
	// Position says that everything which ends at or below lsn was passed on, or does
	// not concern the log.
	Position(ctx context.Context, lsn entry.LSN) error
	// Drained says that everything the server has sent was passed on, and that the
	// stream is about to wait for more. Anything gathered so far must be sent now.
	Drained(ctx context.Context) error
}
