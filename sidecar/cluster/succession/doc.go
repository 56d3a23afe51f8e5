// Package succession decides who leads next. Its input is why a leader would give way, and what is known of the regions.
// Its output is the order in which they should be asked, and whether giving way helps at all. It reads no clock and
// does no I/O: package shard gathers the input and acts.
// docs/reference/leadership.md#when-a-leader-gives-way lists the causes.
//
// Invariants, exercised by TestEveryCauseAgainstEveryPairOfHandicaps and TestGeneratedClusters:
//
//   - A region whose database differs comes after all others, whatever the cause, because a new leader makes its own
//     values those of the cluster. A leader that could go on does not give way to it. In an election its turn is the last.
//   - A leader that cannot go on gives way even without a successor. Any other gives way only if there is one.
//   - A region gives up a promotion that still makes progress only to one that has applied the log.
//
// Out of scope: votes. No promise about committed data depends on this package. A successor that does not
// campaign costs one election timeout, and then any voter may be elected.
package succession
