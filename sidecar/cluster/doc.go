// Package cluster holds the identity of this region and what it knows of the others:
// everything that the sidecar needs before it runs anything else, and keeps on disk.
//
//   - enter.go: from the sidecar's start to its membership in the cluster
//   - member.go: this sidecar as a member; founding.go: creating or rejoining the cluster;
//     permission.go: the permission to create one with a record
//   - serve.go: the port for other regions; service.go: the answers to them
//   - identity.go: this sidecar's identity, saved beside the log
//   - checkpoint.go: what was known at the slot where the log was truncated
//   - discontinuity.go: the record that a database was kept which does not follow from the log
//   - lives.go: the known starts of each replica, which reveal an old copy of a disk
//   - membership.go: the members that the configuration asks for
//   - directory.go: the newest cluster record that this region knows
//   - records.go: reading and changing the record; recordplan.go: the checks of a change, as pure
//     functions; recordedit.go: the caller's side; enroll.go: the call of a new machine;
//     drain.go: whether a drained region can be switched off
//   - clients.go: connections to the other regions' sidecars, for everything except
//     consensus messages
//   - access.go: the credentials of all gRPC connections between regions, and the checks of
//     what callers claim against their certificates
//   - callers.go: what the calls of unknown regions reveal; greeter.go: the calls to regions that seem cut off
//   - regions.go: asking the other regions for their status, and their last answers
//
// It knows nothing of the content of PostgreSQL, and reaches the running shard through
// a small interface.
//
// What is always true:
//
//   - A replica never votes after losing its memory: a sidecar without an identity
//     becomes a member only if every region was without one when the cluster was
//     created. Otherwise it joins under a new replica id.
//   - If another replica, or this region's own records, know more of a replica's log than
//     its disk holds, that replica stops and never answers under its id again. After each
//     start, a replica votes only once a quorum, itself included, has confirmed its log.
package cluster
