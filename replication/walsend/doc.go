// Package walsend is the server's side of PostgreSQL's logical replication protocol, served
// from the entries of a log instead of a server's WAL. It parses replication commands, and
// renders transactions as the plugin pgoutput would. It does not know where replication slots
// are recorded, or how a connection reached it.
//
// Invariants:
//
//   - Positions: an LSN depends only on the slot and on the place of a change in its entry,
//     so every region sends the same. A commit's end is no change's LSN, and changes differ
//     in theirs: see changeLSN. docs/guides/subscribers.md states the order of all positions.
//   - Progress: a keepalive names only a position up to which every commit was written. A
//     confirmed position is at most that or the stream's start, and counts however the stream
//     ends. Neither divides a large transaction, so every change still to come is above both.
//   - As of the transaction: publications, partition trees and names count as they were at each
//     change. The DDL triggers write these facts into the log (publications.sql of package
//     catalog), and a Position carries those that hold where a stream begins.
//   - Local numbers: OIDs of tables and types are those of the serving database. A type that
//     it does not have is sent as text.
//   - Privileges: a row is sent only if the role could select it at most checkEvery before: see access.go.
//   - Settings: values have the text that the consumer's session gives them, or the stream fails: see settings.go.
//   - Quorate's own messages are never sent, and its tables are in no entry.
//   - Bounded: a stream holds one batch or one fragment, and one buffer that is written when
//     it is full. A consumer that does not read stops the stream.
//
// Assumed: the source returns effective entries only.
//
// Left out: physical replication, other plugins, two-phase commit, generated columns, and
// messages outside transactions. Values are always text, and transactions are sent whole; the
// protocol permits both whatever the consumer has asked for.
package walsend
