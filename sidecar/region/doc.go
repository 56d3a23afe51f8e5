// Package region runs this region's database: its incarnations from set-up to replacement, the
// connections to PostgreSQL, the capture and confirmation of local commits, and repair. It owns
// the shards, and implements what they ask of the database. Below it, package pgroles replicates
// roles and settings, and package export takes the snapshots of images.
//
// What is always true:
//
//   - A commit is confirmed to PostgreSQL only when every transaction of this
//     incarnation at or below its position is effective, and a chosen sequence
//     mark covers a sample of all sequences taken after the position arrived.
//   - Once another region has opened a term, a database that holds a transaction which
//     is not effective is closed to readers. Its rows are restored from a healthy
//     region, or it is replaced by an image of that region under a new incarnation.
//     The old database is kept until the image is complete.
//   - No position at or above an undone commit is confirmed before the undoing is on
//     disk and every session that might wait for that commit has ended.
//
// Assumed: PostgreSQL flushes what it says it flushed.
package region
