// Package pgsession opens and configures the sidecar's own sessions with PostgreSQL.
//
//   - login.go opens sessions without running the application's login event triggers, which exist
//     from PostgreSQL 17 on. A trigger that writes, like the example in PostgreSQL's documentation,
//     fails where the fence is closed. So every connection would fail, including those of the
//     sidecar, which is the only one that can open the fence again.
//   - role.go has sessions begin as another role.
//   - timeouts.go exempts sessions from the server's timeouts: some hold a snapshot for hours, and
//     most are idle for weeks. The limits that an operator sets for the server, a database or a
//     role are meant for clients.
//   - discreet.go keeps what rows hold out of the sidecar's errors, which are logged and shown in
//     HEALTH, and out of what its sessions leave in PostgreSQL's log.
package pgsession
