// Package patrol has the cluster compare itself. The region that leads main compares the definitions of all
// objects after each change, and all rows in one pass after the other. It reads its own databases, one after the other,
// and asks each other region to read the same once that shows all acknowledged commits.
//
// Invariants:
//
//   - Readings keep no writer and no replay waiting. A table is locked, and something goes through the log, only
//     for what has differed in several readings while it stayed the same on both sides.
//   - Readings alone raise no alarm, because they are of different slots. Only a comparison at one slot of the
//     log does, and only if later readings agree.
//   - A pass counts as equal only if it has compared everything in every region. Rows that are written between
//     two readings are the exception: they are left to the next pass.
//   - A pass begins whenever the regions run other builds than at the beginning of the last one.
//   - The work takes 2 % of a processor in the long run, in the region where it takes most. The exception is a
//     table whose rows followers have computed, because its owner has allowed that. It is compared at once.
//   - A region campaigns last while it is known to differ.
//   - Nothing is repaired.
//
// Every region keeps a copy of the State in a file, so that the next leader goes on with the pass and the
// findings. Roles are not read here: each follower compares them with the log, and reports what it cannot apply.
package patrol
