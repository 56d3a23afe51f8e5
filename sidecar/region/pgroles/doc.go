// Package pgroles keeps PostgreSQL's roles and settings equal in all regions. Package globals reads and applies their
// state, and this package decides when.
//
// Logical decoding does not show commands on roles and settings, and they fire no event trigger that could refuse them.
// So a [Vetter] searches the WAL for commits that may contain one. For such a commit the leader of main puts the state
// into the log. Any other region ends the session, and its [Follower] sets the change back. The Follower also applies the
// states that replay finds, and compares the server with the last of them. Both last for one connection of the region
// to its server, and [Carried] has what outlasts that.
//
// What is always true:
//
//   - No position is confirmed before the WAL up to it was searched for such commits.
//   - The leader of main confirms such a commit only when a state that includes it is effective. A region that follows
//     ends the session before its COMMIT returns.
//   - The leader sends the state at least once in each term, because that of an earlier term may not have been chosen.
//   - The last state is applied again only between two batches of replay, and only while the region follows.
//   - The roles that an image has brought are not set back while that image is loaded.
//
// The first two need a server that has passed the probes of roles. See [Lost] for one that has not.
package pgroles
