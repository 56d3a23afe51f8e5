// Package verdict finds out from the logs which transactions of a lost leader's sessions took effect.
// It needs no database. A gateway takes a Mark before a request, and calls Await if it loses the session.
//
// What is always true:
//
//   - A verdict exists only if, in every log that orders commits, another region's term was in force at a
//     read index that was asked for after the call. Whatever the lost region has proposed and is not
//     effective by then is void for good.
//   - Every slot between the mark and that index was read. Void entries never count.
//   - There is no verdict across a truncation, a recovery, or a change of which log orders a shard.
//   - Calls share read indexes and what was read. A call reads from the newest slot backwards, and
//     waits for nothing that lies more than one stretch of slots before its own mark.
//
// Assumed: a request that began before the verdict cannot write in a later term of the lost region.
// The horizon of that term and quorate.send_tag see to that.
package verdict
