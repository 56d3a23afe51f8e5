// Package wait explains how long a client waited for its COMMIT. It divides the wait into parts, and gives
// each part a stage and a cause. It does no I/O, reads no clock and takes no lock: the region where commits
// are made reports what happens to a Recorder, and asks it about each commit that it confirms.
//
// What is always true:
//
//   - The parts of a wait are in order, do not overlap, and leave no gap between the time in the commit's
//     record and its confirmation, whatever the clocks have done meanwhile.
//   - A part names a cause only if there is evidence for it. Otherwise it has a wider one: Server instead of
//     Flush or Decoder, and Quorum instead of Network or Disk.
//   - The memory of a Recorder is bounded. It forgets the oldest evidence first.
//
// Left out: what a COMMIT does before PostgreSQL writes its record, such as deferred triggers, and the wait of
// synchronous_commit = remote_apply after the confirmation. The stream shows neither.
package wait
