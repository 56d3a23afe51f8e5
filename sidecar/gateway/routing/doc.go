// Package routing decides which region's server a session belongs to, and reaches that server: this region's
// through Local, and any other through that region's sidecar. Leaders knows who leads each shard. A Router turns
// a Request into an Attempt, and that into a Backend, which looks the same wherever its server is.
//
// It knows nothing of the client's connection, nor of what a session does.
//
// What is always true:
//
//   - A log-in that writes goes to the region that leads the shard of its Place, and ends when another one leads.
//   - No wait for a leader lasts longer than Router.LeaderWait, unless the caller's context bounds it instead.
//   - An error of type *refusal.Error is final, and is for the client. After any other one, another region may do.
//   - A Backend's notices arrive in their order, and before the data that its server has sent after them.
//   - Until a client has proved its password, it learns nothing of shards or roles.
package routing
