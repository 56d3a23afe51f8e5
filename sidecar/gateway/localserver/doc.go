// Package localserver is the gateway's side of this region's own PostgreSQL server. It opens sessions there for
// the gateways of all regions: for this one's as routing.Local, and for the others' by gRPC (service.go, relay.go).
// It keeps sessions for the next client (pool.go). When the region hands over leadership, it tells those gateways
// what to do, and waits for them (transfer.go, drain.go).
// It finds out which database a name stands for (databases.go), and prepares the commands on databases (commands.go).
//
// It never sees a client's connection, and does not follow the protocol once a session is open. What a gateway
// has to know of a session's server is in the session's greeting (greeting.go, tag.go).
//
// What is always true:
//
//   - No session is opened without the proof of a password or of a certificate, even where pg_hba.conf trusts the sidecar.
//   - With enforce_pg_hba, no client gets a session unless its own line admits it (admit.go). That holds for a session
//     from the Pool too, and for one that moves here.
//   - A session that writes is opened only while the region takes writes of its shard, or is about to take over.
//   - Only a client that has proved its password waits for a further database, or learns whether there is one of a name.
//     If the server checks the password, the wait comes before that check.
//   - A transfer knows every session that writes, also one that begins while it runs.
//   - A session from the Pool goes only to a client that asks for the same as the one before.
//   - What another region sends is not passed on once this region has lost the session's shard and regained it.
package localserver
