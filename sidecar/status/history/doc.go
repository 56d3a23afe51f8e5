// Package history records what operators do to the cluster: who, when, where, what and why.
//
// Acts are not entries of the log. Operators act most when there is no quorum, and a log is
// truncated. Each region keeps all acts in data_dir/history.json, and the regions exchange what
// the others lack.
//
// Invariants:
//
//   - An act is on the disk of the region that was asked before that region begins it. If the disk
//     refuses, the act goes on, and reaches the other regions from memory.
//   - Only that region changes an act, and raises its revision when it does. So merging is
//     commutative, and regions that reach each other come to hold the same acts.
//   - An act that its region did not see to its end has the outcome unknown.
//   - The newest actsMax acts are kept.
//
// Acts are ordered by the clocks of their regions. The file is a JSON array of Act, oldest first.
package history
