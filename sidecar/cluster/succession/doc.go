// Package succession decides who leads next. Its input is why a leader would give way, and what is known of the regions.
// Its output is the order in which they should be asked, and whether giving way helps at all. It reads no clock and
// does no I/O: package shard gathers the input and acts.
//
// These are all causes for which a leader gives way, with the times of the default settings. Not all of them pass
// through Decide:
//
//	cause                                     when                                          without a successor
//	an operator asks for a transfer           the successor has caught up                   it stays
//	the preferred region is back              after four leases, as a transfer              it stays
//	it is drained                             as a transfer                                 it retries after 1 to 30 s
//	it is about to lose its vote              as a transfer for 15 s, then at once          the change fails
//	its database is about to be replaced      at once                                       the replacement fails
//	its sidecar stops                         within 3 s                                    it resigns
//	its server is lost, or hangs for 2 s      at once, or after a shutdown's last commit    it resigns, unless it has the only database
//	a disk is full, or the log's nearly so    at once                                       it retries after 10 s
//	a write or a flush of its log fails       at once                                       it resigns
//	its database is defective                 at once                                       it resigns
//	it is stalled                             10 s, or 40 s if the others have stalled too  it stays
//	its links carry a tenth of another's      10 s                                          it stays
//	it was elected, and has a backlog         1 s after another region has applied the log  it goes on
//	a step of its promotion is slow           10 s, doubled after each such attempt         it goes on
//	its promotion fails                       10 s, or the step's timeout                   it resigns
//	a fold or unfold has an unknown outcome   at once                                       it resigns
//	the wall clock has jumped ahead           at once                                       it resigns
//	it hears no quorum                        one lease after its lease has run out         it steps down
//	it sees a higher ballot                   at once                                       it steps down
//
// A leader that dies names no successor. Handicaps then only delay a region's campaign (see Handicaps.Turn), because a
// wrong report must not leave the cluster without a leader. A handicap alone makes no leader give way, except a drain.
// A crash leaves no handicap, so a drained region hands the leadership back each time that the crashed server works again.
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
