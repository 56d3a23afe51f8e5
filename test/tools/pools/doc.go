// Package pools takes real drivers and connection pools through many failovers while they are busy, and
// counts what their programs are told and which sessions end: make test-release PART=pools.
//
// Each kind of client runs four times: with single statements and with transactions, and under the values
// safe and always of quorate.keep_session. A client is a small program that uses its library with the
// default settings. It reads one command from each line of its input, and answers with one line:
//
//	write N TENANT   write row N for that tenant; a transaction writes it in two parts
//	run SQL          run statements that have no effect
//
//	ok
//	error SQLSTATE TEXT   the SQLSTATE is "-" if the library gives none
//
// The test repeats a write only if its error says that it was not committed, and the table has no key that would
// hide a second copy. A tap between each client and the gateway sees the sessions end, because pools hide
// that, and because some drivers drop the last message of a connection.
package pools
