// Package gateway gives applications one address that always reaches the leader. It
// speaks PostgreSQL's protocol with clients, and carries each session to the server where
// it belongs: from listen.postgres to the region that leads its shard, from
// listen.postgres_read to this region's own.
//
// This package is the side of the client. Package routing finds and reaches a session's server, and package
// localserver is the side of this region's server. Neither knows a client's session.
//
// A connection passes these steps: read the start-up packet, route, authenticate, connect, proxy.
// Package pgwire has the protocol's formats. Package tracker follows the proxied bytes and decides
// which may leave. Package flow decides when the client has to wait. At a planned transfer
// (Gateway.Hold) a session is held between two transactions, and its state is copied to a session with
// the next leader; package state reads and restores that. After a failover the session gets the state that was
// read ahead of time (keeping.go), with the changes that the tracker has followed since, and
// package verdict says what became of its request (failover.go). Between two transactions a session also
// gets the notifications of other regions, from package notify. Package replicationslots stands between the
// gateway and the server in the sessions of roles that may use the cluster's replication slots. Package databasecommand
// has the leader make way for commands on databases. Package standby says what a follower must refuse, and package reach which
// other shards a request reads. Package keepalive sets the options of a client's socket.
//
// All of these ask the same three sources: package prepared has a session's statements, sqltext.Analysis says what a text may do,
// and package graph has the objects of the catalogs. The sessions with one database share its graph and its notifications (databases.go).
//
// A COMMIT normally waits in the server until a majority has it. Where it has not, four things can hold its
// answer. The answer meets them in this order, the first three in the server's region:
//
//  1. The gate of earlycommit.Conn holds it while an early commit, of any session, may still be lost.
//  2. The same Conn holds it, and results within transactions too, while the region is in doubt (package doubt).
//     One wait serves both.
//  3. The commitWatch of package localserver marks it if the sidecar knows that no majority has the commit.
//  4. The gate of package tracker, in the client's region, holds it if it has that mark, if the server has left
//     the wait to the gateway, or if a cancel may have ended the wait. The session then waits (request.go).
//
// What is always true:
//
//   - One client session is one server session, which nobody else has at the same time. No
//     statement takes effect twice, and none runs that the client has not sent.
//   - A sidecar connects to its own server only. What goes to another region goes through
//     that region's sidecar.
//   - Nobody gets in without a password or a certificate, even where pg_hba.conf trusts the
//     sidecar. The region whose server it is checks that itself, and applies the client's own line.
//   - What PostgreSQL decides stays with it: the line for the sidecar's connection, NOLOGIN,
//     connection limits, rights. An expired password does not match.
//   - A session that writes ends when another region leads its shard, or goes on there
//     with all that PostgreSQL keeps for it.
//   - One path copies the bytes of all sessions, with or without TLS, local or remote.
//   - One goroutine at a time writes to a client. What the gateway says itself comes between two
//     messages of the server, or not at all.
//   - What sidecars tell each other about a session never reaches its client.
//   - Neither passwords, keys nor statements are logged.
package gateway
