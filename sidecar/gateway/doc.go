// Package gateway gives applications one address that always reaches the leader. It
// speaks PostgreSQL's protocol with clients, and carries each session to the server where
// it belongs: from listen.postgres to the region that leads its shard, from
// listen.postgres_read to this region's own.
//
//   - gateway.go: the ports, and what is bounded there
//   - newcomers.go: who must go when too many clients have not logged in yet
//   - client.go, startup.go: a connection up to its session
//   - scram.go: passwords
//   - leader.go, place.go: who leads each shard, and to which one a session belongs
//   - route.go: how a session gets to the region that leads
//   - home.go: sessions with this region's own server, also for other regions
//   - spares.go: sessions that one client after the other has
//   - queue.go: one log-in after the other at this region's server
//   - remote.go, service.go: sessions with other regions' servers, over listen.peer
//   - reads.go, fresh.go: how new the data is that a session on listen.postgres_read reads
//   - session.go, frames.go: copying the bytes of a session, as package tracker allows
//   - question.go, script.go: what the gateway itself asks the server of a session
//   - advice.go: hints for the server's errors
//   - carry.go: the same by a goroutine for many sessions, where nothing has to wait
//   - tenants.go, move.go, restore.go: moving sessions when leadership is handed over
//   - survey.go: what the objects of a database do with custom settings
//   - confirm.go: commits that the gateway awaits instead of the server
//   - lookups.go: answers that many sessions need at once
//   - cancel.go: requests to cancel
//
// What is always true:
//
//   - One client session is one server session, which nobody else has at the same time. No
//     statement is sent twice, and none that the client has not sent.
//   - A sidecar connects to its own server only. What goes to another region goes through
//     that region's sidecar.
//   - Nobody gets in without proving to know the role's password, even where pg_hba.conf
//     trusts the sidecar. The region whose server it is checks that itself.
//   - What PostgreSQL decides stays with it: pg_hba.conf, NOLOGIN, connection limits,
//     rights. An expired password does not match.
//   - A session that writes ends when another region leads its shard, or moves there between
//     two transactions with all that PostgreSQL keeps for it.
//   - One goroutine at a time writes to a client. What the gateway says itself comes between two
//     messages of the server, or not at all.
//   - Neither passwords, keys nor statements are logged.
package gateway
