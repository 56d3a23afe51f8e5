// Package export takes the snapshots from which an image of this region's databases is read, for another region or for
// a backup. Package region decides whether the databases are fit to give one, and package snapshot reads and sends it.
//
// What is always true:
//
//   - An image holds exactly the effective commits up to one slot of each shard's log. Replay rests while the snapshot
//     is taken, and a leader's snapshot is handed out only when all commits in it are effective.
//   - The further databases of an image are those that the first one records in the image's snapshot.
//   - An image claims the entries that follow it in each log. If a log outgrows its budget and the claim yields, the
//     image is reported as outgrown.
//   - A leader's image passes its verification only when the sequences in use have been marked again behind its slot.
//   - A client's session is ended for an export only if another region has asked for it in vain for exportPatience,
//     and the cluster has no spare region meanwhile.
package export
