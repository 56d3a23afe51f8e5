// Package database runs the replicated databases of a region's server. A Database is one of them with its sessions,
// and a Set does each step of a region for all of them. The first one is that of postgres.dsn: it also has the cluster's
// records, the roles and the shards. The commits of the further ones go into main's log too, in the order of the server's
// WAL.
//
// What is always true:
//
//   - A database's fence is open only while its stream is among those that every confirmation waits for, and while
//     the first database's fence is open.
//   - The first database's replication origin is the position of the whole region: every further database has all
//     entries up to it.
//   - A database counts as dropped only if this region had released it. Any other that is missing makes the region
//     unfit, and it is seeded again.
//   - A database that the cluster does not know is dropped only if it is empty, or if its creator has got no answer.
//
// Assumed: a crash of the server leaves a prefix of its WAL, which all databases share.
package database
