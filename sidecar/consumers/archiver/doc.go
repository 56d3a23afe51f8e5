// Package archiver keeps the cluster's backups: the region that leads main stores the logs of all
// shards, has a follower store images, and expires what is old. Package backup has the formats.
//
// Invariants:
//
//   - No commit waits for the store. The archiver only reads what is chosen, in goroutines of its
//     own, and nothing that it does fails the sidecar.
//   - It has no state but the store. A new leader continues after the last object there; a deposed
//     one may still add objects, which repeat what its successor writes.
//   - It continues only its own history. If the last object ends beyond the cluster's logs, or with
//     another link than theirs, it stores a note and nothing else, and deletes nothing.
//   - Every region keeps its logs until the leader says that they are archived, up to log.max_bytes.
//     Entries that no region has any more are a gap. Its note is stored before the object that skips it.
//   - An object claims to be complete up to a time only if it reaches the read index, taken after
//     that time, of every log that orders commits.
//   - An image is due while a gap or a hole is ahead of the newest one.
//   - No wall clock stops images: within a term their interval is measured on the monotonic clock,
//     and a new term takes one if the last is dated after the present.
//
// # Goroutines and locks
//
// While this region leads, a term runs three loops: for the log, for images and expiry, and for the
// exchange with the other regions. Archiver.mu and term.mu are leaves, which the region's monitor
// may precede.
package archiver
