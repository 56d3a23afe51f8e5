// Package reach finds the shards whose tables a request on listen.postgres reads. The session's server may be behind in all
// shards but its own, so the gateway holds such a request until the server has caught up in them. A row lock or a SERIALIZABLE read
// in another shard would hold only in this server, so the gateway refuses it.
//
// PostgreSQL takes a statement's snapshot before anything could tell which tables it reads. So the text decides, with the views,
// routines, triggers, policies and partitions of package graph. A Session follows what else matters: the prepared statements, the
// search path and the isolation level. Sessions in a follower use one too, for the path alone.
//
// What is always true:
//
//   - In doubt, a request waits. A name that the graph lacks, and SQL that the text does not show, may reach every shard. A name
//     without its schema stands for all its namesakes until the server has told the search path.
//   - A server that has a part of a request cannot tell the search path. So a request that arrives in pieces has it asked for
//     before the first one, unless the question could take a snapshot too early.
//   - In doubt, no statement is refused. If a name may stand for several objects, each of them must give a reason.
//   - A foreign key's own check is neither a read nor a lock.
//
// Left out: what operators, casts, domains and functions in C read, and a routine that is called as if it were a column.
//
// The package does no I/O.
package reach
