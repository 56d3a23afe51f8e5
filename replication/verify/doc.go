// Package verify compares the databases of all regions while they are in use.
//
// The leader sends one part of a database after the other through the log: which
// rows it is about, and a digest of them as they are at that place of the log. A
// table is locked against writers for the moment between the two, so no commit
// stands in the log between the digest and what it tells. Replay in every other
// region meets the part at the same place, computes the same digest and notes
// whether it is equal. So each part is compared at one slot, no replay has to wait
// for another, and no snapshot is held for longer than one part takes.
//
// Invariants:
//
//   - Comparing changes nothing, and never stops replay: what goes wrong in a part is
//     its outcome.
//   - A part is bounded in rows, and so is the time for which writers wait for it.
//   - Only a part of kind Repair changes rows: those of its range become the leader's.
//   - A repair deletes a row only if the leader has looked up its key and found none, or to
//     insert the leader's row with that key. See repair.go.
//   - No statement on a table depends on the planner's statistics. See key.go.
//   - Partitions are compared one by one, so that the state of a detaching does not count.
//     tables.sql has the exception, and unsettled.go all that is left out.
//
// A Reader computes the same digests with the same code, but at no particular slot, outside the log
// and without keeping anybody waiting. What two Readers see may differ by the commits between them,
// so that it proves no difference.
//
// Ranges are those of the primary key, in the order of its index, without the columns of
// INCLUDE. Where two regions
// sort text differently, a row may fall into another range and is then told as a
// difference, which it is: queries there give other results.
package verify
