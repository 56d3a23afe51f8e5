// Package pgsession opens all sessions that the sidecar and its tools have with PostgreSQL for themselves.
//
//   - settings.go fixes every setting that can change the rights of a session or the meaning of its SQL, or
//     end it. The defaults of the server, a database or a role are meant for clients, and replication carries
//     the last two to all regions. Settings of memory, storage and logging are inherited.
//   - login.go opens sessions without running the application's login event triggers, which exist
//     from PostgreSQL 17 on. A trigger that writes, like the example in PostgreSQL's documentation,
//     fails where the fence is closed. So every connection would fail, including those of the
//     sidecar, which is the only one that can open the fence again.
//   - command.go bounds the logins of an operator's commands.
//   - closed.go enters a database that its owner has closed.
//   - terminate.go ends sessions, the sidecar's and those of clients. signals.go keeps it from signalling one twice, and
//     reason.go logs and counts them.
//   - lost.go tells a session that the server has ended from other failures.
//   - ondemand.go has a session only while there is work for it.
//   - role.go has sessions begin as another role.
//   - version.go knows which settings a server has before a session begins.
//   - discreet.go keeps what rows hold out of the sidecar's errors, which are logged and shown in HEALTH.
package pgsession
