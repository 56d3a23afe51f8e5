// Package sequence keeps sequences from handing out a value twice across a
// change of leadership. Logical decoding says nothing of nextval, so the leader
// samples its sequences and puts marks into the log: no value beyond a mark was
// handed out before the next one. Followers set their sequences to each mark at
// its place in the log, and so go on behind every value handed out.
//
// Invariants:
//
//   - A position of the WAL may be confirmed once a sample taken after it was
//     received is Covered: a chosen mark is at or beyond every value whose WAL record
//     precedes that position, and every value that can be handed out without another
//     record.
//   - A sample costs the same however many sequences there are. It is complete all the
//     same: nextval, setval and whatever else moves a sequence write a record that
//     holds the last value before the next record. So what the WAL says since the last
//     sample is all that happened, by whatever session, in a transaction that was
//     committed or not. See wal.
//   - A change of the schema costs what it changes. The WAL names the sequences and schemas that a
//     transaction has changed, and only these are read again. See definitions.go.
//   - Where the WAL is not what it was expected to be, and for a new Tracker, all
//     sequences are read. That never waits for a lock: a transaction that holds a
//     sequence may itself be waiting for this sample's confirmation. A sequence that
//     is locked is answered for by a bound far ahead of what was last seen of it.
//   - No commit of a new term waits for the sequences that rest at the marks of the term
//     before. See Sampler.Recall.
//
// Limits, which PostgreSQL sets and the margin of the marks makes small:
// nextval writes WAL for 32 values at a time; a session that takes one of them
// after another session's transaction fetched them, but before that one's
// commit was confirmed, does not wait for it. Marks are therefore logged well
// ahead and before they are used up. A sequence that a transaction creates is
// not visible to a sample before its commit is released; NoteStored
// covers those, as far as their values were stored. Unlogged sequences
// write no WAL and are marked only at the beginning of a term, at a planned transfer, and when their shard changes logs.
package sequence
