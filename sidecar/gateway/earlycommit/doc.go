// Package earlycommit lets a transaction with quorate.commit = early release its locks before a majority of
// the regions has it, and keeps the gateways' clients from learning of it until then.
//
// It works in the region of the server, on the connections that the sidecar opens for clients. So it
// covers both ports, and the gateways of other regions whatever their version. The server commits early
// only while the Keeper gives it a permit: see objects/early.sql of package catalog.
//
// What is always true:
//
//   - The Keeper holds answers from before it gives a permit until the last transaction that has used one
//     is effective. A file keeps that state across a restart of the sidecar.
//   - Meanwhile a message that may end a transaction, or tell of one that has ended, leaves a Conn only
//     after a wait that began when the message had arrived. The rule is gate.holds.
//   - A wait ends well only if all that the server had committed before it is effective, and the session
//     has not lived through a repair or a crash. Otherwise the client gets an error instead.
//   - The id of a transaction that has written does not wait behind the first heldBytesMax of held messages, unless
//     the gateway has that of an earlier one. A client is told that nothing was changed only if the server is through
//     with its request.
//   - A permit is given only while the region leads exactly one log. A transaction that has read an early
//     commit is then later in the same term, and takes effect only if that one does.
//   - A permit lasts permitFor, and is renewed only while commits are confirmed.
//   - While the region is in doubt (see package doubt), a Conn holds results within transactions too.
//   - A transaction that has changed roles does not commit early.
//   - A Conn holds at most heldBytesMax, for at most holdMax.
package earlycommit
