// Package restore makes one database or all from an archive: it loads an image, and replays the archived
// logs up to a target. It needs no running region, and never writes to the store.
//
// Invariants:
//
//   - Exact: the result holds exactly one prefix of each shard's log, the cut. A large transaction
//     counts at its commit entry, and no cut passes a placement whose After it excludes.
//     A database gets no entry of another one, except the first database's roles.
//   - Honest: the log is read up to the cut before anything is loaded. A target beyond a gap,
//     damage, a second history, or the time up to which the archive is complete gives an
//     *UnreachableError, which names a target that can be reached. So does a time that would leave
//     out commits which are dated before it.
//   - Apart: the database has another name until it is complete. Without Config.Roles no existing
//     role of the server changes, and nothing outside that database does, unless CopyTables is called.
//   - Resumable: parts and slots are recorded in the transactions that write them. A restore that
//     is started again keeps them if they are a prefix of what it is to make.
//
// choose.go decides what to restore and order.go in which order; both are pure, and so is databases.go, which
// says which databases there are at a slot. The rest is SQL.
package restore
