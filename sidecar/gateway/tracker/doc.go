// Package tracker follows one session of PostgreSQL's protocol, version 3. It is a pure state
// machine: the bytes of both directions go in, in pieces of any size, and out come the bytes that the
// client may have and an Event. It has no clock, goroutine or connection.
//
// What is always true:
//
//   - Every answer of the server is matched with the request that it belongs to (requests.go). After
//     one that fits none, no answer is matched and the session is never idle again.
//   - A session is idle only if the server owes nothing, has no transaction that did anything, and
//     both streams are between two messages.
//   - No message that may tell of a commit leaves before that commit was awaited, by the server or by
//     the gateway. The rule is gate.holds, and does not depend on the matching of requests.
//   - What a client's statements may have done to its session is never underestimated (usage.go,
//     types.go), as far as their text shows it. A setting counts as made only when the server has said
//     that its transaction has committed (changes.go).
//   - Each statement has one record with one analysis, until the server confirms that it is gone (statements.go). A session
//     whose table has forgotten a statement ends with its server, and has no statement deferred that it may have described.
//   - After the loss of the server, success needs the announced transaction in the log, and a failure
//     or a second attempt needs the log to have none of the open requests (loss.go). A lost transaction
//     goes on only in a failed block, and not if it may have held an advisory lock (lostblock.go).
//   - An answer from the log is given only for the one transaction of the only open request (open.go).
//   - A statement that the gateway refuses does not run, and fails its request in the server too (screen.go).
//
// Lost is said only of a server that is gone, and of the transaction or the answer that has gone with it.
//
// Assumed: the session has logged in, and the server is PostgreSQL. The client may send anything.
package tracker
