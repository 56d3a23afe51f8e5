// Package pgserver is a client of this region's PostgreSQL server, and listens on no port.
// It has the sidecar's connections, and does all that is done to the replicated database
// from outside.
//
//   - server.go: connecting, and checking that the server can be replicated
//   - reopen.go: replacing the sessions that the server has ended
//   - access.go: closing and opening the replicated database
//   - incarnation.go: its replication slot, its origin, and what it records about itself
//   - further.go: the further databases
//   - reserve.go: refusing writes until a new region has its copy
//   - owner.go: finding out whose server it is
//   - servermark.go: recognising a server that was replaced or restored
//   - login.go: what the gateway needs to log clients in
//   - swap.go: replacing the database by an image loaded beside it
//   - savedroles.go: the roles and settings that outlive a replaced database
//   - deadlock.go: sessions that wait in COMMIT and block the walsender
//
// It knows nothing of the log or of other regions.
package pgserver
