// Package databasecommand has the region prepare a client's CREATE DATABASE, DROP DATABASE or ALTER DATABASE … RENAME before
// the server runs it. The sidecar's own sessions would make the last two fail, and a copy too. The region can also refuse
// an ALTER DATABASE that would keep these sessions out, and an EXPLAIN ANALYZE that would create a relation.
//
// It works in the region of the server, as a handler of package serverconn. So it covers the gateways
// of all regions, and what it has begun depends neither on the client nor on that client's gateway.
//
// What is always true:
//
//   - A command is prepared when the server has finished all earlier requests, and before the server gets it. A command that
//     the server will skip, or refuse because of its transaction, is not prepared.
//   - A preparation ends when the server has finished the command's transaction, or the session. That is before the client
//     learns of it. If the connection is closed earlier, package serverconn still waits for the server.
//   - The server raises a refusal instead of running the command: it fails the transaction, and the session goes on.
//   - The client learns of a command's success only when Prepared.Finish has succeeded.
//   - Apart from these errors and a warning, the client gets what the server has sent.
//
// A command that is not recognised reaches the server as it would on a direct connection: one in a routine, or in a text of
// more than textBytesMax.
//
// Assumed: the session has logged in and is idle when Watch is called. The client may send anything.
package databasecommand
