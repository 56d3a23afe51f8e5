// Package merge decides with which logs the survivors of a lost majority go on. It does no I/O of
// its own, reads no clock and takes no lock.
//
// Each shard's log is the longest chosen prefix that any holder has, and then for each slot the
// entry that a survivor accepted at the highest ballot, up to the first slot that none has.
//
// Invariants, exercised by test/sim:
//
//   - Kept: an entry that was chosen stays in its slot if the survivors hold it and all before it,
//     unless its past is missing.
//   - Past: a log ends before an entry whose past is missing. That is an opening above the chosen
//     prefix, unless all slots between were accepted at its ballot or higher, or the holders are a quorum; or a placement that
//     continues another log from a slot that is not kept. An entry Needs ends no log: it names the last slot that is kept instead.
//   - Equal: all new logs have the same entries in the same slots, end at the same slots, and know
//     them to be chosen. So every quorum of the new membership finds them.
//   - A database is kept only if its new log continues it without a gap.
//
// Assumed: the holders' logs do not change while they are rewritten.
package merge
