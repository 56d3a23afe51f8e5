// Package role decides what a region does next about one shard: lead it, follow another
// region, or have its database repaired. Next is a function of its Inputs alone; package
// shard gathers the inputs and performs the action.
//
// Invariants, exercised by test/sim:
//
//   - A region takes writes again without a promotion only while its lineage is unbroken:
//     no other region's term has become effective since it opened the fence.
//   - Once the lineage is broken, a local commit that is not effective never will be, so the
//     database is divergent.
//   - A region is promoted only from a settled database, and only while the shard's log may
//     order commits.
//   - The database that has opened a log's last term is replaced only when another one can go on: see FateOf.
package role
