// Package wait explains how long a client waited for its COMMIT. It divides the wait into parts, and gives
// each part a stage and a cause. It does no I/O, reads no clock and takes no lock: the region where commits
// are made reports what happens to a Recorder, and asks it about each commit that it confirms.
//
// What is always true:
//
//   - The parts of a wait are in order, do not overlap, and leave no gap between its beginning and
//     its end, whatever the clocks have done meanwhile.
//   - A part names a cause only if there is evidence for it. Otherwise it has a wider one: Server instead of
//     Flush or Decoder, Quorum instead of Network or Disk, and Request instead of Gateway or Triggers.
//   - The memory of a Recorder is bounded. It forgets the oldest evidence first.
//
// The stream shows a wait from the commit's record to its confirmation, and Explain divides that. Surround adds what
// the gateway and the server's list of sessions show before and after it.
package wait
