// Package capture reads the local PostgreSQL server's commits through logical decoding
// and passes each to a Handler as an entry. It is also the server's synchronous standby:
// its confirmations release COMMITs.
//
// Invariants:
//
//   - Order: the Handler receives commits in the order of their end in the WAL, each once
//     per stream, and a position only after every commit that ends at or below it.
//   - Each database has a stream. A Merger keeps that order among them, and passes on a position
//     only when all streams have reached it.
//   - Only positions given to Confirm are confirmed. A confirmation cannot be taken back,
//     so none is sent early, not even as a keepalive: a keepalive repeats the last one
//     and, before the first, says position zero, which PostgreSQL ignores.
//   - Write, flush and apply positions are always sent together. They are equal, except
//     with Config.AppliedApart.
//   - A stream starts at the position of the server's replication slot, because it asks
//     for 0/0. That position moves back when the server crashes, so commits that were
//     confirmed may come again, and must be recognised by content, not by position. The
//     same commit gives the same entry (see package entry) in every stream; only the
//     attempt number of its fragments differs.
//   - Never an entry: what replay wrote here (its transaction has an origin that
//     ownname.Origin matches), tables of schema quorate, logical messages whose prefix
//     begins with quorate.local, and those of applications that follow no signed mark.
//     A transaction with nothing else is only a position.
//   - A signed message with entry.OriginPrefix becomes a row of entry.OriginTable.
//   - The first message with entry.TagPrefix, or signed with entry.SignedTagPrefix, gives a
//     commit its tag. It is in no body, and makes no entry by itself.
//   - With Config.Pieces, a large transaction is passed on while it runs. A piece is no commit. At
//     the commit the transaction has exactly the body that it would have had without pieces, or
//     the stream ends with an AtCommitError.
//   - Memory is bounded by FragmentBytesMax for each running transaction, and by the largest single
//     row change, whatever the size of a transaction. A running one also takes some bytes for each
//     piece and each subtransaction. Beside shards, up to 16 MiB of applications' messages
//     wait for the first row.
//
// The server describes a running transaction less exactly than a committed one. Whenever capture cannot make up for
// that, it has the transaction decoded again at its commit:
//
//   - A logical message has the id of the whole transaction, even from a savepoint that is rolled back, and the
//     replication origin is named only if the first change is a row. Capture reads both from the WAL.
//   - The rollback of a subtransaction whose changes the server has read back from its files is not reported. Capture asks
//     pg_xact_status before each block, and requires all remaining subtransactions to be in the commit record.
//   - A message has the position of the next record, whose row may be sent first. So the wrapper of
//     pg_logical_emit_message adds an empty quorate.local.padding message.
//   - The walsender may wait for the lock on a composite type that the transaction has created, or fail at a row that
//     will be rolled back. Only the error of the second decoding counts.
//   - A block may be cut short: see cutshort.go.
//
// Assumed: the publication existed before the replication slot was created, and the
// plugin is pgoutput. That of PostgreSQL 15 does not notice a renamed schema, and
// describes tables under the old name until the table or the publication changes. So a
// transaction that renames a schema must also touch its tables, which package catalog
// does. Left out: two-phase
// commit, because an idle position would release a PREPARE that is not in the log. The
// server must have max_prepared_transactions = 0.
package capture
