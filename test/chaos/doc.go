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
package chaos
