// Package entry is the payload of a data slot: one PostgreSQL transaction, a
// fragment of a large one, its end, a piece of one that still runs, or a set of sequence marks.
//
// Invariants:
//
//   - Self-contained: all of a transaction's bodies are enough to decode it
//     without any other transaction. A Relation message stands before the first
//     change of each relation, and again where the relation changed in between.
//   - Deterministic: a transaction that the publisher sends again gives the
//     same body and so the same checksum, whatever it had sent before in that
//     session. Therefore a Relation message is repeated only when its content
//     changed within the transaction, not whenever the publisher repeats it,
//     and Type messages are left out: the publisher does not notice a renamed
//     type, so the name it sends depends on when its session began.
//   - Bounded: nothing is allocated on the word of a header; lengths are checked
//     against the bytes that are there. A message longer than a fragment is cut
//     and runs on in the next fragment, so no payload outgrows a setting.
//   - Encoding and decoding round-trip: what Decode accepts, Append writes again
//     byte for byte.
//
// # Format
//
// Integers are big-endian. A payload is a header of 88 bytes and a body.
//
//	offset size
//	     0    1  version: 1, 2 with a result, 3 with a reference; 16 more in a further database;
//	             from log level 14 on, 32 more for a commit whose session had a replication origin
//	     1    1  type: 1 transaction, 2 fragment, 3 commit, 4 marks, 5 placement, 6 replication slot,
//	             7 piece, 8 given up
//	     2    2  tag: its upper 16 bits
//	     4    4  CRC-32C of the header without these four bytes
//	     8    8  xid, extended by epoch
//	    16    8  end LSN of the commit; of a piece: its offset in the transaction's body
//	    24    8  commit time, microseconds since 1970-01-01 UTC, signed
//	    32   16  trace id
//	    48    8  span id
//	    56    1  trace flags; of a piece: 1 if it ends with the guess of a long command
//	    57    3  tag: its lower 24 bits
//	    60    4  changes
//	    64    4  CRC-32C: of this payload's body; of a commit: of all the bodies
//	    68    4  fragment and piece: its number from 1; of a commit: their count
//	    72    8  attempt: fragment, commit, piece and given up, else zero
//	    80    8  length: of this payload's body, at most 64 MiB; of a commit: of all the bodies
//	    88       body
//
// Only a transaction and a commit can have a tag, and only from log level 10 on: earlier
// programs refuse an entry in which these bits are set.
//
// From log level 11 on, a payload with a tag may have version 2. Then a result of 1 to 4096
// bytes follows the body, and the checksum of the header goes on over the result.
//
// From log level 12 on, a transaction may be sent in pieces while it runs, between the entries of others.
// If it commits, its fragments follow each other as always, but the first ones have version 3. Their
// body is a reference: the number of a piece's entry in the same term, 8 bytes, and how many bytes of
// that piece count, 4 bytes. An attempt ends with its commit, with an entry that gives it up, or with its term.
//
// From log level 12 on, a payload of a further database ends with the number of that database, 8 bytes. The
// checksum of the header goes on over these too.
//
// The body of a transaction is a sequence of messages, each a length (unsigned
// varint, shortest form, at most 1 GiB + 64 KiB) and then that many bytes as the
// pgoutput plugin of PostgreSQL, protocol version 1, wrote them: Relation,
// Insert, Update, Delete, Truncate and Message, without Begin and Commit. The
// bodies of a transaction's fragments, one after the other, are such a
// sequence. A commit has no body. The body of marks is their count (unsigned
// varint), then for each one schema and name, both a length (unsigned varint,
// at most 255) and bytes, and the value, 8 bytes signed. The bodies of the
// other types are JSON.
package entry
