// Package rewind puts a database that holds local commits which no term holds
// back on the log, without shipping the database: it undoes the rows that these
// commits touched, and those only.
//
// # The situation
//
// A region lost leadership while commits of its own were on their way. They are
// in its database and in its WAL, behind everything of its own that is effective,
// and since another region has opened a term they never will be effective. Call
// them divergent. S(n) is the database that the log up to slot n makes, and p the
// slot at which this one stands: progress of the origin, own effective commits
// beyond it included. Then the database is S(p) with the divergent commits on top,
// and nothing else on top of those.
//
// # The repair
//
// K is a set of rows, each known by table and key. In one transaction, under the
// replication origin:
//
//  1. every row that a divergent commit names, as old or as new row, goes into K;
//  2. the rows of K are deleted;
//  3. the log is replayed from p to h. A change that names a row of K is passed
//     over; if it names another row as well, which happens where it changes a key,
//     that row too goes into K and is deleted;
//  4. the rows of K that exist in S(h) are inserted, as a healthy region has them in
//     a snapshot at exactly h;
//  5. progress h is set, and beside it recorded up to where in the WAL commits were
//     undone. The commit record is flushed before anything else happens.
//
// # Why that is S(h)
//
// Invariant: outside K the database equals S(n), and it holds no row of K. After
// (2) it holds for n = p: whatever differs from S(p) was written by a divergent
// commit, and every row so written is in K. A change of the log that names no row
// of K does to the rest what it did at its origin. One that does names, once (3)
// has seen it, only rows of K, and leaves the rest alone. So at n = h all that is
// missing are the rows of K in S(h), which (4) inserts.
//
// No unique or exclusion index can fail: the database is always a subset of S(n) or,
// while (4) inserts, of S(h). Both satisfy the indexes, so every subset does.
// That is why all of K is deleted before anything is inserted, and why nothing of K
// is inserted before the log is replayed: a row as of h would meet its own
// insertion at an earlier slot, or the value that another row had until then.
// Foreign keys are not checked in replay; those of S(h) hold.
//
// Keys are compared as text. Where an index takes two texts for equal (1.0 and
// 1.00, or a case-insensitive collation), the log may name a row of K in words that
// are not in K. Then it is not found where it should be, or inserted twice, and
// either is an error: the database is replaced as a whole instead.
//
// # What is beyond it
//
// Rows cannot say what a divergent TRUNCATE or schema change did, nor name a row of
// a table without a key. A schema change between p and h may read rows of K, which
// are missing, or rename their tables or columns. If replay wrote something after a
// divergent commit, because a client had written to a follower past the fence, that may
// have included a schema change, and the commit's rows may have other names by now. More
// rows than a limit would have to be held in memory. In all these cases the database is
// replaced as a whole, see package snapshot.
//
// Sequences stay where they are, or where a mark of the log sets them: no client was told
// of a value that a divergent commit had drawn. Rows of unlogged tables belong to the
// region alone, and stay.
//
// # Crashes
//
// The divergent commits are read from the replication slot, which does not move before
// the repair is on disk. So after a crash before its commit everything is as it was, and
// the repair is repeated. After the commit, the record of the repair applies to undone
// commits that the server sends again, without comparing their content: the record follows
// them in the same WAL, so a server with the record has these very commits. A server that
// was restored to an earlier state has no record, and finds them divergent again. With
// shards, each log is repaired in a transaction of its own, and the last of them records the
// position for all logs: a shard may be folded or unfolded before its commits are sent again.
//
// Positions at or above a divergent commit are confirmed only after the repair. Before it
// began, the database was closed and every client session terminated: a session that waits
// in COMMIT for such a position, or is about to, would be told success. Terminating a
// session that waits makes its rows visible to others, so the others go first.
//
// # What was discarded
//
// It is written to a file that an operator can read, and replay by hand, flushed
// before the repair begins: see Write.
package rewind
