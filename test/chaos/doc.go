// Package chaos tries to make the product lose data: it injects faults, drawn from a
// seed, into regions of real processes, while clients write and record every answer.
//
// The seed switches on half of the features, which features_test.go lists, and half of the
// kinds of faults, so that rare pairs get their turn. Clients share their objects, and draw
// an isolation level for each transaction. After a failure, the suite searches for the
// shortest set of features that still fails.
//
// A run is a series of rounds. In each round, faults are injected one at a time and
// together while clients write. Then all faults end, the regions become equal, and the
// suite compares everything with the answers that the clients got:
//
//   - an acknowledged write is there, once, in every region;
//   - a write that the server refused is in no region;
//   - a write with an unknown outcome (a connection that broke during COMMIT, a COMMIT
//     that returned with a warning) may be there or not, but is the same in every region;
//   - lists have one order; no acknowledged append is placed before one that had ended
//     before it began; and every read of a list in any region returns a prefix of it,
//     except for appends that this region committed itself and that never became
//     effective, which a client of its server may see;
//   - the total of all accounts is the same in every read of any region;
//   - reads through the gateways are as new as their level promises;
//   - what a finished transaction of a gateway has read of an early commit is there. In
//     every second round, clients with quorate.commit = early join the others;
//   - registers are linearizable (porcupine); each read is part of a transaction that
//     writes;
//   - no sequence hands out a value twice, or one that an existing key was made from, and
//     none is set back behind its keys in any region;
//   - a transaction that quorate.outcome called committed, in any region at any time, is
//     there, and one that it called never is not;
//   - large transactions, which are sent in fragments, are complete or absent;
//   - pgbench's history has as many rows as pgbench counted transactions, and the
//     balances agree with it in every read of any region;
//   - rows that are hard to replay or to restore are the same in every region, and no
//     read finds a child without its parent;
//   - no read and no restore finds a child in a shard without its parent in main, and no child
//     of an acknowledged parent is refused. A schema that joins a shard does not fold it;
//   - acknowledged commands on roles, schema changes and writes to large objects have
//     taken effect; REASSIGN OWNED and DROP OWNED have reached what was there before
//     them, and nothing that came after;
//   - no gateway has shown, or notified of, a commit that waited and is lost;
//   - a listener has read or heard every row, each notification once and in its sender's
//     order;
//   - a client that keeps its connection and inserts without a key has one row for a success
//     or an error that says "was committed", none for 40001, and at most one otherwise. Its
//     session has its settings and prepared statements for as long as it goes on, and goes on
//     after a lost transaction only with quorate.keep_session = always, as half of them have. Some of
//     these clients use a member of kind gateway, which takes writes again after the faults.
//     The summary of a run says how many of their sessions have ended, and with which error.
//     Its numbers of kept sessions include other clients, except at the gateway member;
//   - all regions have the same schema, owners, grants, roles and large objects, and at
//     the end of the run so has a restore;
//   - a PostgreSQL server that subscribes to the cluster has the same rows, and the change
//     feed has each change of the lists once and in order;
//   - no sidecar's own comparison has raised the alarm that the regions differ;
//   - the cluster takes writes again, no process runs that should not, and the log and
//     the WAL that replication slots retain return to their normal size;
//   - while all machines run, the cluster does not stand still for 30 s, unless HEALTH prints a
//     fix, which the suite then runs: see outages_test.go;
//   - while a fault of time or space lasts, a leader that is killed is replaced, if it was
//     healthy and paxosctl doctor has said that a further region may fail;
//   - no region's replay has stopped, and no region has taken a new copy of the database
//     unless the round explains it: copies_test.go lists the explanations.
//
// A round in which no fault came about fails. Each plan has a fault that comes about in any
// state of the cluster, unless -chaos.only leaves no such kind.
//
// TestStalls has rounds without a plan, in which a region's disks or processes hang while its
// sidecar answers. New clients must write while each of these faults lasts.
//
// Package calm, below this one, has runs without a fault, in which the cluster must not react.
//
// The seed decides the times and kinds of the faults, and the roles of the regions that
// they hit. The processes run in real time, so that a seed repeats the plan, but not the
// run.
//
// One transaction in sixteen sets synchronous_commit to another value than on. If it does
// not wait for a quorum, its outcome counts as unknown.
//
// The suite is itself tested. judges_test.go and stampjudges_test.go corrupt databases in
// ways that must never happen, and expect each check to report it. table_test.go lists
// safeguards of the product, each with the scenario or run that notices its absence. With
// -chaos.mutants they are switched off one by one in a separate binary, built from changed
// copies of the sources. Without flags the tests only check that these changes still apply;
// -chaos.release adds the directed scenarios and the tests that build that binary.
//
// # Faults
//
//   - Processes: kill -9 of sidecar, PostgreSQL, single backends, one region, two or all; pauses longer than a lease; PostgreSQL shut down; a leader that
//     crashes while it is cut off; a region wiped.
//   - Network: regions cut off, in one direction too; slow links, links that stall or break.
//   - Sessions: waiting COMMITs cancelled, sessions terminated, repeated transfers of leadership, a reader that holds up a follower's replay.
//   - Safeguards: replication slots dropped; idle sessions ended, or those of the sidecar; max_slot_wal_keep_size set; a row that PostgreSQL cannot send; a
//     transaction left open on a new leader.
//   - Chosen moments: kill -9 at a given step of a commit, an apply, a promotion, a repair or a seeding.
//   - Time: the wall clock of one region wrong by seconds up to a day; a region's certificate expires, and is renewed.
//   - Disks: full disks, failed or partial writes, failed flushes.
//   - Space: with the feature small-disks: another program fills the disk of a log, of data_dir or of a server, in the leader, one follower or all of them; the
//     log outgrows its disk beside a server that is down, or beside an open transaction; a transaction outgrows all logs.
//   - Members: a region removed and added again, drained, or made a learner; the lease changed; kill -9 at each step of a removal and of a joining.
//   - Gateway member: killed; paused, also while the leader's machine is lost; cut off together with one region; removed and added again.
//   - Shards: folded, unfolded and handed over while other faults last, behind the back of a region that is cut off, and around a stall of the server; kill -9
//     at each step of that, and at each step in which a schema joins a shard.
//
// Only make chaos adds the faults of disks, which need root and /dev/fuse, and chosen moments and wrong clocks, which need binaries built from changed sources.
//
// # Commands
//
//	make chaos SEEDS=40 DURATION=3m                          # from a random seed on, until one fails
//	make chaos SEED=7 CHAOS=-chaos.features=roles,shards     # these features instead of the seed's; also all or none
//	make chaos SEED=7 CHAOS=-chaos.only=partition            # all faults of that name instead of the seed's half
//	make chaos CHAOS=-chaos.wan=global                       # with the delays between real cities
//	make chaos-mutants CHAOS=-chaos.mutant=fence             # only the safeguards whose names match
//	go test ./test/chaos -run TestStalls -timeout 1h -chaos.stalls
//	go test ./test/chaos -run TestPackets -timeout 1h -chaos.packets
//
// A seed that fails keeps the regions' logs and timeline.log, and prints their directory. make chaos then searches for fewer features for up to SHRINK, by
// default an hour. With -chaos.wan=global a run can report that the leader's log is still above 24 MiB a minute after the load, for a reason that is not known.
//
// The files promises.txt and dangers.txt in testdata name the tests and safeguards behind each promise and each known danger.
package chaos
