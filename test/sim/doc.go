// Package sim runs the regions of a cluster in one goroutine, with simulated clocks,
// network and disks, all driven by one seed. The same seed repeats the same run, event
// for event.
//
// The code under test is the shipped one: the consensus core, the engine that drives it,
// proposals and reads, and the slot log with its recovery. Only its surroundings are
// simulated: time, the transport, the file system (paxosgroup/slotlog/simdisk) and the
// database, which is a few registers.
//
// A plan is drawn from the seed before the run begins: members of all kinds, quorum
// sizes, groups, clients, the quality of the network, and a list of faults with their
// times (faultKinds). If a run fails, it is repeated with parts of its plan left out, until
// a small plan remains that still fails (shrink). That plan is printed with the seed.
//
// After every step, the checks below run. They share only types with the code that they
// check:
//
//   - agreement: no two replicas deliver different entries, or verdicts, in one slot, and
//     every replica delivers the slots in order;
//   - durability: an entry is delivered only when a phase-2 quorum of the membership that
//     governs its slot has flushed it at one ballot, so that it cannot be lost; no ballot
//     has two values in a slot;
//   - choice: once a phase-2 quorum has flushed an entry at one ballot, no replica accepts
//     anything else in its slot at a higher one, even if no replica knows of the choice;
//   - reads: the slot at which a read is served is at or above every slot that any replica
//     had delivered when the read was requested;
//   - promises: no replica lowers its promise, and no crash makes it forget a promise that
//     it sent, nor anything else that it flushed;
//   - confirmation: an entry that a proposer was told is effective is effective;
//   - primary order: the effective data entries of a term are a prefix of what its leader
//     proposed, a term ends where the next one opens, and no write is effective twice,
//     however often it was proposed;
//   - lease: two replicas never believe at the same time that they hold it;
//   - memory: however the other replicas behave, a process stays within its memory bounds;
//   - disks: corruption is found and reported with its place; it stops only the groups that
//     live there, as the loss of a disk does, and none of them starts with an empty log.
//
// The clients' reads and writes must be linearizable (porcupine). When the faults end, the
// cluster must make progress within a bounded time, all replicas must become equal, and
// the leader must not change any more.
//
// # Recovery
//
// TestPlanKeepsWhatAnySurvivorAccepted and TestPlanAcrossShards stop such runs at many moments, call
// all hosts but a few lost, and compare what package sidecar/operator/recovery/merge makes of the survivors'
// logs with what was really chosen. The run then goes on as if nothing had been lost.
//
// # Shards
//
// TestShardsUnderFaults puts a sidecar and a model of PostgreSQL on each host, with three
// shards. The decisions are the shipped ones: packages sidecar/cluster/ledger, sidecar/cluster/role and
// sidecar/cluster/placement, and sequence.Tracker. The steps that perform them are written again here,
// after packages sidecar/region and sidecar/shard, as coroutines that wait wherever those run SQL.
// A change of the order of those steps belongs in both places.
//
// Clients write wherever a gate is open, call nextval anywhere, and read. An operator folds,
// unfolds and transfers. Faults strike at random and at each named step (points). Beside the
// checks above:
//
//   - one writer: each effective commit follows the last one of its shard, in the log that
//     orders the shard; a region that follows a log has no gate open for it;
//   - no COMMIT returns before it is effective, and no effective commit is undone;
//   - sequences: marks never go back, in the logs or in a database, and no value is given twice;
//   - a linearizable read shows every commit that was confirmed before it began;
//   - outcomes: a commit is effective, or another incarnation has opened a term in its log since
//     it began, which is the rule by which quorate.outcome says never;
//   - the holder: a database that opens a term has every effective commit of that log, and none whose
//     outcome there is never. Nor does a linearizable read show such a commit;
//   - no shard is unfolded, and no schema joins one, while something ties it to main that needs one log;
//   - no log orders a schema between its join and its admission;
//   - no child is effective before its parent in main, and no region shows it without that parent;
//   - in runs without faults, no reader and no slow entry stops a shard's writes for long;
//   - when the faults end, every shard takes writes and all databases become equal.
//
// Not modelled: the creation of a shard, roles, marks that setval or a planned transfer lowers on
// purpose, and SQL itself. Only runs with pieces have large transactions, truncation and images.
//
// # Outages
//
// TestOutages adds what takes databases out of service: replication slots are lost, also in all regions at once and
// in each new leader; an entry fits no other database; a commit cannot be captured, and its client repeats it whenever
// its outcome is never. Some clusters have a witness or a learner. A repair or a seeding needs a sound source for as long
// as four elections. The shipped role.FateOf says what becomes of a database with a defect, merge.MergeQuorum who
// holds the logs before an adoption, and role.MayFollowAdoption when writes go on after it. Further checks:
//
//   - an adopted database has every effective commit, and none whose outcome is or becomes never;
//   - no database is adopted while another region has a sound one, even if that region is silent;
//   - no commit after an adoption is confirmed before more databases have had the adopted ones than regions may be lost;
//   - no image overwrites a holder's confirmed commit that no other database can apply;
//   - liveness: the faults freeze at a random moment, and only a random majority is healed. Each shard takes a write
//     within an election, the holder's wait and one seeding, unless the regions are in a state that needsOperator
//     names. The same then holds with all regions.
//
// The model's adoption freezes, merges and switches at one moment, in all regions, and begins with empty logs and folded
// shards. So an interrupted recovery, an absent region that goes on in the old cluster, the replay of other logs into
// the adopted database, and the operator's command are not modelled. Nor is a restored server. Regions see each other's
// state without delay. A region whose replay stops closes and is seeded, from a source that has that entry and the
// region's own commits.
//
// # Databases
//
// TestDatabasesUnderFaults gives the servers of such runs two further databases, with the same checks.
// Each database has a stream that lags by itself, and a replication slot that a crash sets back by
// itself. The shipped capture.Order decides what reaches the ledger. When one stream breaks, all begin
// again, each at its own slot. The stream of a released database ends and joins while the others go on.
// A follower commits a batch database by database, and faults strike in between (databasePoints).
//
// Not modelled: the creation, renaming and dropping of a database, and the sequences of further ones.
// A further database shares main's gate, and a repair undoes the commits of all databases in one step.
//
// # Pieces
//
// In TestPiecesUnderFaults, transactions have rows, schema changes and savepoints, and some are rolled back.
// A model of the walsender sends them in blocks to the shipped decoder (capture.Driven), which makes the
// pieces and references. Followers read each commit from their own slot log with shardlog.ReplayTransaction.
// Logs are truncated, and those of a seeded region begin, as late as shardlog.Runs and Spans allow.
// Streams break, and faults strike between the entries of a transaction (piecePoints). Further checks:
//
//   - each body that a region applies equals what the client wrote and did not roll back;
//   - no fragment refers to a piece that was given up, or is of another term or log;
//   - when the faults end, no transaction keeps a log that takes writes from being truncated.
//
// The leader's record of its attempts is written again here, after sidecar/shard/propose.go. A truncation
// hides entries from the sidecar, while consensus keeps them. Not modelled: pieces in further databases,
// followers that apply pieces before the commit, guesses, the brake, and the measuring of room.
//
// If a seed fails, the simulator leaves out faults as long as the run still fails, and prints the smallest plan.
//
//	go test ./test/sim -run '^TestSafetyUnderFaults$' -v -sim.seed=1562  # replay a seed
//	go test ./test/sim -run '^TestShardsUnderFaults$' -sim.seeds=2000    # more seeds
//	go test ./test/sim -run '^TestShardsUnderFaults$' -v -sim.seed=12    # replay one, and print its events
package sim
