// Command cost counts the work of a commit, of a schema change, of a migration and of an idle minute, and
// fails if a figure is above its limit in limits.txt. `make cost` runs it.
//
// It counts instead of timing, so other load on the machine changes the figures little:
//
//   - In a sandbox of three regions: the queries that each server gets from its sidecar, the sidecar's
//     calls of write, and the bytes of WAL. What an idle region does in the same time is subtracted
//     from the figures of a commit and of a schema change.
//   - For an idle minute also how often the sidecar's threads wake up. That stands for its processor time,
//     which is printed with the server's, but depends on the machine and has no limit.
//   - On the leader's server alone, under valgrind: the instructions of the backend that runs a
//     statement, as a multiple of those in a database without Quorate. The schema changes are rolled
//     back, so this figure leaves out what they do at COMMIT. A session with a tag sends its requests
//     through package results, as the leader's sidecar does.
//   - On the same server, the leader's grid: each kind of table and of work, and then an insert and TPC-B beside shards, with
//     early commits, and after each is gone. One session counts many cells, and a cell is the cheapest of a few repetitions.
//     The memory that a session keeps for a table is counted there too.
//   - In a live cluster whose follower runs under valgrind: the same cells in the backend that replays them, each as a batch
//     of one transaction, and as a multiple of the client's statement on a plain server. Then paxosctl creates a shard
//     and drops it. With -all, early commits, a further database and the consumers of the log come and go too, and the leader's
//     backend is counted as well. release-limits.txt has the limits of these further cells.
//   - In a sandbox with a further database that no client uses: the queries that this database gets in a minute,
//     and while the first database commits.
//   - In another sandbox, for one command of a mixed migration: the statements that each server runs, also
//     within functions, and the pages that the command uses. `-only migration` counts only this, and `-tables 10000`
//     puts the second migration beside that many tables instead of 1 000.
//   - On one server, the pages of such a command beside shards with 100 and with 3 000 tables, without shards, and after they
//     are dropped. `-only tenants` counts only this.
//
// A figure without a limit is a failure, and so is a limit without a figure, a negative figure, a zero for
// work that is always done, or a missing tool.
package main
