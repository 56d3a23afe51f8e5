// Package peer carries messages between the sidecars of a cluster over gRPC.
//
// Invariants:
//
//   - Order: what one sidecar sends another arrives in the order of Send, less
//     what was lost. Each direction of a pair has one stream for all groups, and
//     a second one, on a connection of its own, for bulk: chosen entries that
//     are fetched, and large promises. Between the two there is no order, nor
//     does one ever hold up the other. Beats, which keep leases, need no order: they pass
//     a backlog by a third stream, on the first connection. Copies of them, and of reports
//     of lag, take a third connection, but only while the bytes of the first one keep arriving.
//   - Send never blocks and never waits to gather a batch: on an idle link the
//     caller itself hands the frame to gRPC, a busy one sends what has gathered
//     meanwhile in one frame. What several peers are sent is encoded once.
//   - An Accept reaches the socket of a link that can write before the leader's own
//     flush begins, if the log calls Transport.LetAcceptsLeave. Only speed depends on it.
//   - Memory is bounded: a peer's queue is, and what does not fit, or meets no
//     connection, is dropped and counted. Paxos repeats what matters; a message
//     kept through an outage would only delay newer ones.
//   - A frame takes memory in proportion to its size, whatever it claims to hold.
//   - No message crosses between clusters, or reaches a replica it is not for: a
//     stream begins with a hello that names both, and every message is checked
//     against it. Whether the other end is that replica, Config.Vouch tells from its
//     certificate.
//   - A replica whose disk was restored to an earlier state is refused by every replica
//     that knows of something it has flushed since.
//
// # Restored disks
//
// A frame reports how many batches its sender's log has flushed, read after the frame's
// messages were queued. If the log has several directories, it reports each, and all that
// follows is true of each. So:
//
//   - A replica that received a message which depends on batch n has heard of n
//     (Config.Heard) before the message was delivered.
//   - A replica that merely crashed has every batch that any other has heard of, and its
//     next start begins there or later: the point that others remember lies on its line
//     of starts, so it is never refused (Life.Follows).
//   - A replica whose disk lacks batch n begins a start below n, and the line shows that in
//     that start and later ones. Replicas that remember having heard of n refuse it. If
//     its process never ended, others tell it of n and it stops (Config.HeardOf).
//   - It sends nothing that counts before a quorum, itself included, has confirmed it
//     (Doubt). So it votes only if none of these remembers having heard of n: in
//     particular, no leader or candidate among them has counted what depends on n.
//
// If the replicas that heard of n are unavailable, or lost that in a power failure before
// it was saved, the restored disk is not recognised;
// docs/decisions/consensus.md#a-replica-proves-that-its-disk-was-not-set-back
// argues why that would need a second round trip.
//
// # Links
//
// A dead link shows within two seconds, by missing replies or by bytes that are
// not acknowledged, and is dialled again after 20 to 500 ms. A slow link is not
// dead: no deadline covers a whole frame.
//
// Payloads are shared: with the sender's message until it is on the wire, and on
// the receiving side with the frame they came in.
package peer
