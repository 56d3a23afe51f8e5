// Package hba finds the line of pg_hba.conf that PostgreSQL would choose for a client, and applies the maps of
// pg_ident.conf. It gets the lines as PostgreSQL's views show them, and does no I/O: what it needs to know of roles,
// patterns and networks, it asks through Facts.
//
// What is always true:
//
//   - A line is passed over only if it is known not to match. Where that cannot be known, the result is an error.
//   - Facts are asked only for a line whose other fields match, so a file of plain names and networks needs none.
package hba
