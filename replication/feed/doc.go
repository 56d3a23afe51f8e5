// Package feed publishes the effective changes of a shard's log to a stream of
// NATS JetStream, in commit order, each once.
//
// # Subjects
//
//	quorate.<cluster>.<shard>.<schema>.<table>  insert, update, delete, truncate
//	quorate.<cluster>.<shard>.ddl               DDL
//	quorate.<cluster>.<shard>.shard             another log has the changes of a shard from here on
//	quorate.<cluster>.<shard>.gap               changes that can no longer be read
//	quorate.<cluster>.<shard>.position          nothing happened for some hundred slots
//
// So quorate.C.S.*.* is all rows, and quorate.C.S.> is everything in order. In
// names, a byte that NATS does not allow in a token, or that would be mistaken
// for a wildcard or for an escape (control characters, space, '.', '*', '>',
// '%', DEL), is written as '%' and two upper-case hex digits: table "a.b" is
// a%2Eb. The stream is named quorate_<cluster>_<shard>, with '_', '/' and '\'
// of the names escaped as well.
//
// # Messages
//
// Each message has the headers Nats-Msg-Id, group/slot/ordinal, and (if its
// transaction is traced) traceparent. The ordinal counts the messages of a slot
// from 1. The body is JSON:
//
//	{"slot":42,"ordinal":2,"last":true,
//	 "transaction":{"xid":917,"commit_time":"2026-11-20T08:00:00.123456Z",
//	                "lsn":"0/1A2B3C8","region":"r1","incarnation":"00000000000000a1"},
//	 "trace":"00-…-…-01",
//	 "op":"update","schema":"public","table":"t",
//	 "key":{"id":"1"},"new":{"id":"1","v":null},"unchanged":["body"]}
//
// The change itself is as entry.Change renders it, values being PostgreSQL's
// text form or null, with these additions. "key" is there in every insert,
// update and delete of a table with a key: the values of the replica identity
// before the change, or for an insert the new ones. A table with replica
// identity FULL has "old", the whole row before, in its place; what an update
// of it left alone is filled in from there. Otherwise a large value that an
// update left alone is named in "unchanged" and missing from "new"; it is never
// given as null. A value too large for one NATS message is left out and named
// in "omitted" with its length in bytes. A TRUNCATE is one message for each
// table, "tables" naming all of them; if they are too many for a message, it
// names this one, and "omitted" has their number.
//
// The last message of a transaction says "last":true; there is no other marker.
// Logical messages of applications are not published.
//
// A shard beside main has a stream of its own, with what was committed while its own log
// ordered its commits; the rest is in main's. {"op":"shard","shard":"eu","step":"apart"}
// in main's stream says that the shard's changes go on in its stream, behind the message
// with step "opened" whose "after" is the slot of the first. The other way, "closed" ends
// the shard's part, and "folded" in main's stream has its slot as "after". "made", the first
// of all, names the shard's "schemas".
//
// {"op":"gap","from":5,"to":90} says that slots 5 to 90 were cut from the log
// before they were published: a consumer with a copy must reload it. It comes
// first in a stream that was created when the log did not begin at slot 1. With
// "consumers", it says that those have lost messages of these slots to the stream's limits.
//
// # Each once, in order
//
//   - The stream itself is the only record of what was published. A publisher
//     reads the stream's last message and goes on behind its id; a slot that
//     was published in part is rendered again and its first messages skipped.
//     So the rendering of a slot into a sequence of ids must not change while
//     streams live.
//   - Each message is published with the sequence it expects before it. Whoever
//     is not up to date is refused, whether deposed, paused or merely late, and
//     starts again from the stream's last message. The duplicate window of
//     JetStream is not relied on.
//   - Messages are published ahead of their acknowledgements, up to a bound.
//     A message that is lost makes all behind it be refused, so order holds.
//     Two publishers at once leave no hole either: if a message of one is lost and
//     the other sends it, the later messages of the first still fit, because both
//     publish the same sequence. Position messages too depend on slot numbers alone. Only gap messages depend on the publisher,
//     and what could be missed around one is what it reports as missing.
//     (Nats-Expected-Last-Msg-Id would say the same more strongly, but is
//     checked by each replica when it applies a message, from a field that a
//     replica that was caught up does not have: nats-server 2.15.)
//   - The last message is never deleted by age: the stream has no maximal age.
//     The publisher purges what is older, and never the last message, so that
//     the position survives any pause.
//   - The publisher also makes room before the stream reaches its size (retention.go). Before it
//     deletes a message that a consumer needs, it records that in the stream's metadata, and a gap
//     message follows when the consumer reads again (overtaken.go).
//
// # Losses
//
// Publishing needs a majority of the stream's replicas and a majority of all
// servers of the NATS cluster. So every embedded server holds a replica, up to
// five; replicas are added as servers appear (maintain.go), and servers that have
// left for good are removed (peers.go). A server keeps its streams and their
// consumers when it gets a cluster (carry.go), and when it is left alone (store.go).
// A server whose JetStream has given up, or whose replica stands still, is started again, and
// then gets a new copy of the stream (watch.go).
//
// The feed reads the log behind everyone else and never delays a commit. How
// far it got is in Status, for the truncation of the log.
package feed
