// Package recovery lets regions go on as a cluster with a new id: the survivors of a lost majority, or regions
// of which none has a database that matches the log. These adopt one database as it is.
// Coordinator runs in paxosctl or in the sidecar of that database, Region in each sidecar, and package merge decides what stays.
//
//	running ─Freeze─► frozen ─Prepare, Append, Seal─► prepared ─Switch─► switching ─► running, new id
//	running, frozen or prepared ─hears of a successor that has given it up─► retired
//	running, frozen or prepared ─hears of an adoption that has called nobody lost─► rejoining
//	frozen or prepared ─Cancel─► running
//
// Invariants:
//
//   - A frozen region neither votes nor proposes, also after a restart, and its old log is
//     not changed before it switches.
//   - A region obeys only the attempt that froze it last. An attempt prepares or cancels only after
//     it has frozen all survivors, and switches only after all are prepared. So once one has
//     switched, no attempt gets further than freezing, and the others follow it by themselves.
//   - A later attempt calls at least the same regions lost, unless the earlier one was cancelled.
//   - An attempt is not cancelled if a region that it calls lost may have switched in an earlier one.
//   - Each step is in recovery.json before it is answered. A switch that a crash has interrupted is
//     completed at the next start, before the log is opened.
//   - A replica retires only if the plan knew it. No plan is made while a survivor is called by a
//     region that knows later members.
//   - No entry is taken from an archive that contradicts a survivor's link, or that its cluster has
//     refused to continue.
//   - An adoption that calls nobody lost freezes a quorum, so the old cluster chooses nothing more. The adopted
//     region is frozen first, and only its switch decides.
//   - Without an operator a database is adopted only if role.FateOf says so of the frozen logs. Each other
//     region with a database is frozen too, and has reported that this is defective or empty.
//   - A region leaves an adoption by itself only before it has sealed new logs, or if it is the adopted one.
//   - A retired region never takes part again, and keeps its database closed.
package recovery
