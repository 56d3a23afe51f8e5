// Package prepared has the table of a session's prepared statements and portals. Each side of the relay keeps one for each
// session, with records of its own type: package tracker in the client's region, and package serverconn in the server's.
//
// What is always true:
//
//   - A name gets or loses its record when the server confirms the Parse, Bind, Close, PREPARE, DEALLOCATE or DISCARD ALL.
//     A message that fails, or that the server skips after an error, changes what it changes in PostgreSQL: a failed Parse
//     drops the unnamed statement, and nothing else changes.
//   - Until then the name has several candidates. If the server runs a message, it uses one of the candidates that Sent has
//     returned, or a statement that the table lacks.
//   - A portal keeps the record of its statement, also after that statement is closed. It goes with its transaction.
//   - Names are compared by their first 63 bytes, as PostgreSQL does.
//   - The confirmed records with a name take at most BytesMax. A table that reaches the bound forgets half of that, first the
//     records without traits. It is then incomplete, and a name that it lacks may have any trait that it has forgotten.
//
// The table does not see what a routine or a DO block prepares or deallocates. Its owner bounds the messages that the server has
// not answered. The package does no I/O.
package prepared
