// Package notify brings the notifications of other regions' servers to the gateway's sessions.
//
// A session that needs other regions has a Listener, through which it also hears its own server, its
// home, so that notifications keep their order. The Hub keeps one stream to each region, for the channels of all its listeners;
// that region listens on its own server and sends what it hears. Streams go to followers too, so
// that they are in place before a follower leads. Each replicated database has a Hub and streams of its own, so
// a notification never reaches a session with another database.
//
// What is always true, from when Listen has returned:
//
//   - A listener gets each notification of a region that leads a shard once, in that server's order,
//     or it fails. It fails if a region has led at any time while its stream was not in place.
//   - It gets a notification of a shard's new leader only after those of the former leaders. If it has missed
//     a term that this region's log shows, it fails first.
//   - The home shows every commit whose notification the listener will not get. So a region reports a new channel only
//     when the early commits from before it are effective.
//   - A notification is ready only when the listener's home shows all commits that were acknowledged
//     before it arrived.
//   - Nothing waits for a listener: one that falls behind by queueBytesMax fails.
//   - While main is the only shard, a session that writes is where all notifications are. Its
//     listener gets nothing, waits for nothing and does not fail.
package notify
