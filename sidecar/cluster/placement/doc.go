// Package placement decides which log orders the commits of each shard, and what must hold
// when a shard changes logs. It does no I/O, reads no clock and takes no lock.
//
// Main's log says where the others are ordered: a shard is folded, with its commits in main's
// log, or apart, with its commits in its own.
//
//	unfold  Main's leader closes the gate, and main's log says so (Apart). The region that
//	        leads the shard applies main's log up to there, notes that in the shard's log
//	        (Opened), and opens the gate.
//	fold    The region that leads the shard closes the gate and says so in the shard's log
//	        (Closed). Main's leader applies that up to there, notes it in main's log (Folded),
//	        and opens the gate. If it ends in between, the next leader of main finishes it.
//	change  Main's leader gives a folded shard other schemas or another preferred region
//	        (Changed), or no schemas (Dropped).
//	join    Main's leader closes the tables of some schemas, and main's log gives them to a shard
//	        that is apart (Joined). The shard's leader applies main's log up to there, notes that in
//	        the shard's log (Admitted), and opens the tables. If the shard is folded first, main's
//	        leader opens them with the others.
//
// Invariants, exercised by test/sim:
//
//   - One writer: a shard changes logs with its gate closed, and with all its commits
//     effective in the log that it leaves. The next writer has applied them.
//   - An entry names a slot of another log only when that slot is effective, so no two logs
//     wait for each other.
//   - A shard's last sequence mark precedes the entry that moves it, and a region forgets the
//     marks when it learns of the move.
//   - A commit of a shard with foreign keys to main follows an entry (Needs) that names a slot of
//     main's log, up to which that log has every key that the commit's database has shown.
//   - A fresh read waits for every log that may hold an acknowledged commit.
package placement
