// Package ahead has followers build an index while the leader does, beside replay. Otherwise replay
// would stand still for as long as CREATE INDEX CONCURRENTLY took on the leader.
//
// The leader's Announcer sends the list of its long builds through the log. A follower's Builder
// builds each of them concurrently under the name quorate_ahead_TOKEN, and stops before that hidden
// index becomes valid. When the command's own entry arrives, replay adopts the index in place of
// running the command. The SQL is in objects/ahead.sql of package catalog.
//
// Invariants:
//
//   - A build ahead only saves time. Whenever it is missing or in doubt replay runs the command, and
//     the schema after the entry is the same either way.
//   - A hidden index is not valid, so no query, dump or image has it.
//   - A build is complete only if this process saw it pass its validation. A restart forgets all.
//   - A hidden index appears only while replay waits in Announce. So replay never writes to its table
//     without knowing whose functions that runs.
//   - A build gives way when replay waits for its lock, and replay waits for a build only outside a
//     transaction, because a concurrent build waits for transactions.
//   - When EndAll has returned, no hidden index can refuse a row.
//   - A former leader hides the indexes of its clients' failed builds before it applies another region's entries.
package ahead
