// Package core holds the tests of whole clusters that `go test ./...` runs: four clusters of three
// regions, each with real PostgreSQL servers and sidecars, while clients write through the gateways.
//
//   - TestFailover kills the leader while commits wait, and cuts off its successor, which is repaired.
//   - TestTransferAndShard moves leadership and a shard under a session that goes on, and seeds a follower again.
//   - TestFeaturesAndSubscriber runs the table of package features, and changes the leader under a subscriber.
//   - TestBackupAndWipe restores a backup, and has a region rejoin that has lost its disks.
//
// The first and the last have the database of package awkward beside their own tables.
//
// Each test ends by looking for every acknowledged commit in every region. The tests assert order
// and outcome; their time limits only end a test that hangs. They build Quorate's own commands and
// nothing else. Package cluster has the longer forms of these scenarios.
package core
