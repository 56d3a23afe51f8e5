// Package link opens the TCP connections between regions, and tells what the kernel knows about them.
//
// Invariants:
//
//   - A slow name server delays no connection whose name has been resolved before. A look-up goes on when the
//     attempt that began it has given up, and its answer serves the next attempt.
//   - Every address of a name is tried within one attempt, also if the first ones drop packets.
//   - The kernel holds little that it has not sent yet. So a short message can pass a long one on the same connection.
//   - Connections use BBR where the kernel lets them. The kernel alone decides how fast they send.
//   - BBR is restarted only on a connection where no bytes have waited for the link for three seconds, or where they wait
//     while it sends at less than half the rate that it has lately carried.
//
// No promise about data depends on the figures of this package.
package link
