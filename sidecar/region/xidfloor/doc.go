// Package xidfloor keeps transaction ids from going back when another region takes a shard's
// writes. The floor is above every id that a leader is known to have assigned: from the commits in
// the logs, and from what leaders report of their counters. Each region uses up ids until its own
// counter is at the floor (package xid).
//
// What is always true:
//
//   - The floor never falls, and only leaders raise it. A follower whose server is far ahead moves
//     no other region until it leads.
//   - In the background a counter goes to the floor and no further. A lead would be reported back by
//     a region that leads another shard, and grow without end.
//   - When BeforeWrites returns, the counter is above all that the previous writer has assigned, if
//     that region answers. If not, it is a margin above the floor.
//   - A leader's counter is read ten times a second, and reported when it has moved by more than the
//     margin allows for. While it moves slowly, the server does the reading: see sentinel.
//
// The floor is not stored: a region that starts hears it from all others, and reads its logs.
package xidfloor
