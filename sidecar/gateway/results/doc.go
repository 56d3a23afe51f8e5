// Package results puts the answer to a request into the log's entry of the transaction that the request has made. If
// the answer is lost with the leader, the client's gateway finds it there.
// See docs/decisions/gateway.md#sessions-outlast-the-leader.
//
// It is a handler of package serverconn, for sessions with a tag. PostgreSQL keeps an answer in its
// buffer until after the commit. So a request that may write outside a transaction block gets a Flush before its Sync,
// and a simple query of one statement is sent as Parse, Bind, Describe and Execute. Capture asks the Board for the
// answer when it has read the commit.
//
// What is always true:
//
//   - The client gets the messages that the server would have sent without the handler. Only the notices for the
//     gateway, and those that end the session, may come earlier than before.
//   - An answer waits for its commit as it would have in the server's buffer, whether or not it fits the log. So does its beginning, which lets a
//     gateway send the request again.
//   - An answer is given out only when it is whole and has no error, and only for the one transaction that its request
//     has announced.
//   - An answer may show what no table has. In the log it is sealed with a key that needs the role's password, and it
//     opens only for its tag and its transaction.
//   - A session records at most answerBytesMax of an answer and holds at most bufferBytes. Capture waits at most answerWithin for one.
//
// Assumed: the session has logged in and is idle when Board.Watch is called. The client may send anything.
package results
