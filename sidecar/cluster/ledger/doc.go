// Package ledger decides up to which position of the WAL a region may confirm, which is
// what lets a COMMIT return. It does no I/O, reads no clock and takes no lock: its owner
// reports what was captured and what became effective, and acts on the answers.
//
// Invariants, exercised by test/sim:
//
//   - A position is confirmable only when every commit at or below it, of any shard, is
//     effective or was undone, and matches the commit in its log.
//   - A position is confirmable only when sequence marks cover the values that were handed
//     out before it arrived, and when it was vetted for changes of roles.
//   - A commit is proposed only if its log does not hold it, and if every earlier commit of
//     that log was proposed.
//
// Assumed: positions arrive in the order of the WAL, and a new stream begins at or below the
// last confirmed one.
package ledger
