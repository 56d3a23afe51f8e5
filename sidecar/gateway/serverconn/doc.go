// Package serverconn reads the protocol on a connection that the sidecar has opened to its own server for a client. It divides
// both directions into messages, matches answers with requests, keeps the session's table of statements and portals, and shows
// each message to its handlers.
//
// The handlers stand in a row, from the server to the client: package databasecommand, then package results. A message of the
// server meets them in that order, and a message of the client in the opposite order. Package earlycommit reads what leaves
// the row, because it stops the stream and reads ahead while it waits.
//
// What is always true:
//
//   - Conn.Requests and the table have the messages as the server gets them, with all that handlers have inserted or replaced.
//   - Handlers are called under Conn.Mu. The bytes of one Write reach the server before those of the next.
//   - A message is held only until its head has arrived: as much as a handler wants, or TextBytesMax of a statement.
//   - What a handler has left for the end of the session runs when the server has ended it, or outlastMax after Close.
//
// Assumed: the session has logged in and is idle when New is called. The client may send anything.
package serverconn
